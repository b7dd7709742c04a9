// Package host manages and describes the machine that a node runs on.
//
// Open manages the network and drivers, and OpenClock the clock. RunBoot and RunInitctl implement the subprocesses
// that start and shut down the machine. Look determines the name, addresses and machine details that this node
// advertises. If ssi is not the machine's init (see Owned), managing the machine is left to that init.
//
// LoadSettings returns the configuration, or the last one that worked if the file is unusable.
//
// Machine and Clock own the goroutines, and their Close methods wait for them. All locks are leaf locks. The package
// must never remove addresses from an interface that carries cluster traffic.
package host
