package sys

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Receipt records a system call of a deputy or Worker. It must be in shared memory (see Overlay), where the next
// daemon finds it if this one is killed during the call.
type Receipt struct{ started, result int64 }

func bytesOf(word *int64) []byte { return (*[8]byte)(unsafe.Pointer(word))[:] }

// Reset prepares the Receipt for another call.
func (r *Receipt) Reset() {
	StoreKept(bytesOf(&r.started), NotMade)
	StoreKept(bytesOf(&r.result), NotMade)
}

// Result returns the call's Ret, once no process can still be making it. NotMade means that the call had no effect,
// unless lost is true: then its process was killed in it.
func (r *Receipt) Result() (ret int64, lost bool) {
	ret = LoadKept(bytesOf(&r.result))
	return ret, ret == NotMade && LoadKept(bytesOf(&r.started)) != NotMade
}

// Deputize is like the function Deputize for one call, which it records.
func (r *Receipt) Deputize(who Identity, c *Call) error {
	runtime.LockOSThread() // the parent for ContinueOrphan
	defer runtime.UnlockOSThread()
	calls := []Call{ContinueOrphan(), *c}
	calls[0].Kept, calls[1].Kept = bytesOf(&r.started), bytesOf(&r.result)
	err := Deputize(who, calls)
	c.Ret = calls[1].Ret
	return err
}

// Make is like the function Make, and records the call. The result is lost if this process is killed in it.
func (r *Receipt) Make(c *Call) error {
	r.Reset()
	StoreKept(bytesOf(&r.started), 0)
	c.Kept = bytesOf(&r.result)
	return Make(c)
}

// WriteCall returns a call of write(2).
func WriteCall(fd int, b []byte) Call {
	return Call{Nr: unix.SYS_WRITE, Args: [6]uint64{uint64(fd), 0, uint64(len(b))}, Mem: []Memory{{Arg: 1, Data: b}}}
}
