// Package harness is the shared set-up of the system tests in the other directories of test.
//
// Main is their TestMain. It makes test the working directory, so all areas share test/testdata. Start and its
// variants return a Cluster, which is a lab of namespaces. StartSite returns Machines, which run under QEMU. Both are
// removed when the test ends.
//
// Helpers named Wait... poll, and end the test after testkit.Patience, or vmtest.Patience for virtual machines.
// Helpers named Expect... and Check... fail the test if a result is wrong. A helper belongs here only if at least two
// areas use it.
//
// Only a Terminal has a goroutine, which the test's cleanup waits for, and a mutex, under which it calls nothing.
// Production code must never import this package.
package harness
