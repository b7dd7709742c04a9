// Package leveller migrates running processes to nodes with spare capacity. Package balance makes the decisions. This
// package samples the local node, queries the other nodes' loads, performs the migrations, and serves loadlevel and
// `ssi balance`.
//
// Messages are sent only on demand. A node checks its run queue on every tick. It scans its processes only if the
// queue is longer than its CPU count, and requests the load table only if a registered process is ready to migrate.
// These rounds become less frequent while nothing migrates and the load does not rise.
//
// Registry keys enable and disable levelling: one key for the cluster and one per node. The most recently written key
// applies.
//
// Besides Run, there is one goroutine per migration, which its round waits for, and one per query to a node, which
// Close waits for. Leveller.explaining is acquired before Leveller.mu. table.mu is a leaf lock.
//
// The limits of package balance apply. Only one query per node and one explanation, of at most maxLines lines, run at
// a time.
//
// The package must never migrate an unregistered process, or migrate a process from or to a node where levelling is
// off.
package leveller
