// Package vmtest wraps package vm with helpers for running virtual machines in tests.
//
// New creates the network for one test. It skips the test with a reason if VMs cannot run, waits until the host has
// free VM slots, and cleans up when the test ends. After a failure it keeps the consoles, the captures of all
// segments and a summary, and logs their location.
//
// CloudKernel and GenericKernel are Debian's 6.12 kernels, downloaded once. Binary is ssi, rebuilt when it changes.
// Made caches other files that are slow to build. Net.Netns is a network namespace for the test's servers, and
// Advertise saves firmware a long wait for a router advertisement. Net.Clock reads a machine's clock from outside.
// Net.Target is a disk with persistent reservations.
//
// Kernels, binaries, locks and artefacts are stored in the directory named by SSI_TEST_CACHE, by default ssi-test in
// the user's cache directory. Nothing else is written outside the test's temporary directory. The cache can be
// deleted whenever no test is running.
//
// # Locks and goroutines
//
// The files in locks/ use flock(2), so the kernel releases them when the process exits. `kernel`, `binary` and
// `made-NAME` are held while that item is created. `queue` is held while a test acquires its slots, so that two
// tests cannot deadlock. There is one `slotN` for each machine that may run. The lock order is made-NAME, queue,
// slots, then the others. Only Advertise starts a goroutine, which exits with the test.
//
// # Limits
//
// At most Slots machines run on the host at once, across all processes; a network that needs more takes all slots.
// The cache keeps keptFailures artefact directories and keptBinaries binaries. A download times out after
// downloadTime, and a wait for a slot at the test's deadline.
//
// The package is for tests only. It must never install a package, touch the host's network except for a loopback
// port, or fail a test because the host lacks a prerequisite.
package vmtest
