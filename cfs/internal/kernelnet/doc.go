// Package kernelnet provides the addresses for traffic between the kernels of nodes: NFS, DRBD and the lock manager.
// This traffic uses either the nodes' own addresses or the WireGuard tunnel, which is opened on first use.
//
// One goroutine runs the tunnel; the caller of Network.Start waits for it. Network.mu is a leaf lock. A wait for the
// tunnel takes at most setupTimeout.
package kernelnet
