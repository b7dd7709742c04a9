package fuse

import (
	"bytes"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// HasCaller reports whether the known thread PID waits for the reply.
func (r *Request) HasCaller() bool {
	return r.PID != 0 && r.Op != Release && (r.Op != Write || r.IO().How&WriteCache == 0)
}

// CallerDying reports whether the caller, whose proc_pid_status(5) is given, needs only the reply to exit. The
// kernel waits for a reply even after SIGKILL, and reports only the first signal, without its number.
func (r *Request) CallerDying(status []byte) bool {
	if r.Op == Flush && !bytes.Contains(status, []byte("\nVmSize:")) { // exit is closing its files
		return true
	}
	_, rest, _ := bytes.Cut(status, []byte("\nSigPnd:\t"))
	pending, _ := strconv.ParseUint(string(rest[:min(len(rest), 16)]), 16, 64)
	return pending&(1<<(unix.SIGKILL-1)) != 0
}

// CallerWaits reports whether a thread in /proc waits for the reply and is not dying.
func (r *Request) CallerWaits() bool {
	if !r.HasCaller() {
		return false
	}
	status, err := os.ReadFile("/proc/" + strconv.Itoa(int(r.PID)) + "/status")
	return err == nil && !r.CallerDying(status)
}
