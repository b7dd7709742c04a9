// Package install implements `ssi install`, which turns a Debian machine into the first node of a cluster, and
// `ssi uninstall`, which reverts that.
//
// Installation adds /sbin/ssi, command links, man pages, a configuration file, the netboot directory, the files of a
// new cluster, and a boot entry with init=/sbin/ssi. Existing boot entries and /sbin/init are left unchanged.
//
// Every change is first recorded in /var/lib/ssi/install.json, with a copy of the original in
// /var/lib/ssi/install.d. An interrupted run can therefore be repeated or reverted, and uninstall undoes exactly the
// recorded changes. A file modified since installation (its hash differs) is kept and reported. Each file is
// replaced atomically, by rename(2) of a synced file in the same directory with the suffix .ssi-new~.
//
// When ssi is a machine's init, nothing else configures the network. The generated configuration therefore has
// [[interface]] tables that describe the current network: addresses, DHCP for addresses with a finite lifetime,
// routes, bonds and VLANs. ReadNetwork queries the kernel, and the pure function Network.tables builds the tables.
// An existing configuration is never edited; the missing lines are printed instead.
//
// A root directory other than / is modified offline. Paths are resolved inside it (os.Root), so symbolic links
// cannot escape.
//
// There are no goroutines and no mutexes; flock(2) on /var/lib prevents concurrent runs. Limits: 64 MiB per file
// read, and 4 MiB for the record.
//
// The package must never modify /sbin/init, another boot entry, a file owned by a Debian package, or a link that it
// did not create. It changes the default boot entry or removes cluster state only on request.
package install
