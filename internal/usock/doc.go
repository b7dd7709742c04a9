// Package usock provides unix(7) socket helpers shared by several subsystems. They cover socket names and peers,
// socket pairs, and queued data with its attached file descriptors.
//
// The package has no goroutines and no locks.
package usock
