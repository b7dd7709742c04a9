// Package special is what the roles cfs and iod say to each other about the sockets and fifos of CFS.
//
// The kernel serves both by itself, and tells FUSE neither of connect(2) nor of open(2). But it checks the permission
// first, and for that asks for attributes that it was not let keep. Before the role cfs answers, it looks at what the
// thread is doing (Use, call.go) and tells the role iod (Hook), which makes ready what the kernel will look for, or
// says with which errno the call fails.
//
// The role iod reaches such a file through the file system, by a name in its root that only root can look up
// (name.go). The role rexecd has a listener change its home (home.go).
//
// By the same Hook the role iod wakes the waiters of a futex in a file, which the role cfs may not open.
//
// There are no goroutines and no locks. A Hook has maxIdle connections, and waits patience for an answer.
//
// It must never have stat(2) wait for the role iod.
package special
