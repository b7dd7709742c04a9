// Package cfstest runs the cluster file system for tests. It starts a server and its clients as separate local
// processes and injects the faults that they must survive. The package's own tests verify CFS, using a local file
// system of the same type as the oracle.
//
//	func TestMain(m *testing.M) { cfstest.Main(m) }
//
//	c := cfstest.Start(t, cfstest.Options{Nodes: 2, FS: "ext4"})
//	testkit.WriteFile(t, c.Dir(1)+"/a", "text", 0o644)
//	c.Do(cfstest.PowerCut(cfstest.Server), cfstest.Run(cfstest.Server))
//	text, err := os.ReadFile(c.Dir(2) + "/a")
//
// # Processes
//
// Main moves the test binary into a private mount namespace. Start re-executes the binary as the parent process of one
// cluster. The parent does the job of a node's PID 1: it creates the export, starts the daemons, stores their
// descriptors, relays their connections over loopback TCP, and executes the steps passed to Do. The test process
// cannot do this itself, for two reasons:
//
//   - On exec, its child would close the inherited files on the mount, and block on the very client that the child is
//     about to become.
//   - A goroutine blocked in a page fault stops all other goroutines at the next garbage collection. A test with
//     mapped files must therefore pass a fault and its repair to a single Do.
//
// If a daemon exits unexpectedly, or the test has not called Alive for Options.Patience, the parent prints kernel
// stacks, logs and goroutines to standard error and aborts the mounts. Blocked operations then fail, and so does the
// test. However the test ends, the parent leaves no process, mount or loop device behind.
//
// While a mount can block, a test must not execute a program on it directly or use it as exec.Cmd.Dir: Go blocks a
// thread, and then the garbage collector, until the child has called exec. Command delegates both to a shell.
//
// # Replaying a failure
//
// A failing randomized test prints its seed and its last steps. To repeat the steps, pass -seed and the same -steps;
// the timing of faults and concurrent workers still varies. The flag -last prints more steps, -without omits kinds of
// operations, and -local runs on bind mounts to check the test itself.
//
//	go test ./cfs/cfstest -run Differential/ext4 -seed 7 -steps 5000
//	SSI_TEST_SOAK=1m go test ./cfs/cfstest -run Soak/storm-faults -seed 7
//
// # Goroutines, locks and limits
//
// parent.mu and relay.mu are never held together or across a blocking operation. The goroutine that waits for the
// parent exits with the test; the goroutines of the parent and the daemons exit with their processes. A report
// includes the last maxLog bytes of each log.
//
// The package is for tests only. It must never mount outside its namespace, listen outside the loopback interface, or
// abort a mount that it did not create.
package cfstest
