// Package cfstest runs the cluster file system for tests: a server and its clients on this computer, each in a process
// of its own, and the faults that they must survive. Its own tests are the proof of the file system; their oracle is
// a local file system of the same kind.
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
// Main moves the test binary into a private mount namespace. Start executes it again as the parent of one cluster,
// which is to the daemons what PID 1 is on a node: it makes the export, starts them, keeps their descriptors, relays
// their connections over loopback TCP, and carries out the steps of Do. The test cannot do that itself: its child
// would close the inherited files of the mount when it executes, and wait there for the client that it is to become;
// and a goroutine that waits in a page fault stops all others at the next garbage collection. For the second reason a
// test that has files mapped puts a fault and its repair into one Do.
//
// When a daemon ends unasked, or the test has not called Alive for Options.Patience, the parent prints the kernel
// stacks, logs and goroutines to standard error, and aborts the mounts: what waits in them fails, and so does the
// test. When the test ends, however it does, the parent leaves no process, mount or loop device.
//
// A test must not execute a program of a mount directly, nor give one as exec.Cmd.Dir, while that can wait: Go stops
// a thread, and then its garbage collector, until the child has executed. Command leaves both to a shell.
//
// # Replaying
//
// A random test that fails prints its seed and its last steps. The same steps come again with -seed and the same
// -steps, though faults and concurrent workers have their own timing; -last prints more of them, -without leaves out
// kinds of operations, and -local runs a test on bind mounts, to see whether it is wrong itself.
//
//	go test ./cfs/cfstest -run Differential/ext4 -seed 7 -steps 5000
//	SSI_TEST_SOAK=1m go test ./cfs/cfstest -run Soak/storm-faults -seed 7
//
// # Locks, goroutines, limits
//
// parent.mu and relay.mu are never held together, nor while anything waits. The goroutine that waits for the parent
// ends with the test; those of the parent and of the daemons end with their processes. A report has the last
// maxLog bytes of each log.
//
// For tests only. It must never mount outside of its namespace, listen elsewhere than on loopback, or abort a mount
// that is not its own.
package cfstest
