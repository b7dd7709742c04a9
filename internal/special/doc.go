// Package special defines the protocol between the cfs and iod daemons for sockets and FIFOs on CFS.
//
// The kernel implements both file types itself and reports neither connect(2) nor open(2) to FUSE. However, it first
// checks permissions, and for that requests attributes that it was not allowed to cache. Before replying, cfs
// inspects the thread's system call (Use, call.go) and notifies iod (Hook). iod either prepares the object that the
// kernel will look up, or returns the errno with which the call fails.
//
// iod reaches such a file through a name in the file system's root directory that only root can look up (name.go).
// rexecd changes a listening socket's home node when its process migrates (home.go).
//
// The same Hook asks iod to wake the waiters on a futex in a file, because cfs must not open the file.
//
// There are no goroutines and no locks. A Hook keeps up to maxIdle idle connections.
//
// The package must never make stat(2) wait for iod.
package special
