// Package iscsi keeps a machine logged in to an iSCSI target before it has a root, and while that root does not
// answer. It runs iscsid(8) and iscsiadm(8) of open-iscsi from the machine's own root.
//
// The programs run in a mount namespace in which their settings and records are in memory. The machine's own files
// stay unchanged, and no other process sees the secrets. iscsid uses its usual paths and socket, so iscsiadm in the
// shared root works with it.
//
// Sessions belong to the kernel and outlive Run. The next iscsid adopts them.
//
// Run has one thread, which owns the namespace, and one goroutine that waits for iscsid. It waits for both. There are
// no locks. A login takes at most loginTimeout, and the settings have at most MaxSettings bytes.
//
// The package must never put a secret on a command line or in an error, log out of a session, or access the shared
// root.
package iscsi
