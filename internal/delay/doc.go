// Package delay queues frames until they are due, to simulate latency in VM and lab networks.
//
// A Line starts no goroutine: its user calls Run and waits for it. A Line has one leaf lock, which is never held
// while blocking. Its methods are safe for concurrent use, but only one goroutine may call Run.
//
// New sets the frame and byte limits; excess frames are refused. A Line must never read or modify a frame, or
// reorder frames that are due at the same time.
package delay
