// Package sys is the only ssi package that makes raw system calls or imports unsafe. It covers the cases in which
// golang.org/x/sys/unix would affect all threads or allocate.
//
// A proxy process that makes system calls with a caller's credentials (Deputize), and a new process before exec
// (Start), have no stack and run no Go code. Their code is in assembly (deputy_*.s) and branches only on errors and
// at the end of the call list.
//
// The package keeps no state, and no goroutine outlives a call. Each function names the man page that it follows.
// The package must never decide policy or import another ssi package.
package sys
