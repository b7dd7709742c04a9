// Package usock is what several subsystems need of the sockets of unix(7): their names and peers, pairs, and what
// waits in one with the descriptors that come with it.
//
// There are no goroutines and no locks.
package usock
