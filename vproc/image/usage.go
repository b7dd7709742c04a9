package image

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/wire"
	"ssi/vproc/inject"
	"ssi/vproc/usage"
)

// Process.Used is, as package wire has them, a usage.Account and the CPU clocks of the process and of each thread.

func (s *Snapshot) takeUsage() error {
	var b inject.Batch
	own, children := inject.Bytes(unix.Rusage{}), inject.Bytes(unix.Rusage{})
	b.Call("getrusage", unix.SYS_GETRUSAGE, unix.RUSAGE_SELF, own)
	b.Call("getrusage", unix.SYS_GETRUSAGE, unix.RUSAGE_CHILDREN, children)
	a, err := usage.Read(s.p.PID)
	if err = cmp.Or(err, s.p.Main().Run(&b)); err != nil {
		return err
	}
	// No sum: for a tracer with a filter of its own it is the gate that has answered.
	a.Own, a.Children = a.Own.Max(usageIn(own)), a.Children.Max(usageIn(children))
	clocks, err := s.takeCPUClocks()
	s.Used = wire.Append(wire.Append(nil, a), clocks)
	return err
}

func usageIn(rusage []byte) usage.Usage {
	var r unix.Rusage
	_, _ = binary.Decode(rusage, binary.NativeEndian, &r) // it has that size
	return usage.From(&r)
}

func (r *Restorer) setUsage() error {
	if len(r.Used) == 0 { // of an older ssi
		return nil
	}
	var a usage.Account
	clocks := make([]time.Duration, 1+len(r.Threads))
	if n := min(binary.Size(a), len(r.Used)); !wire.Decode(r.Used[:n], &a) || !wire.Decode(r.Used[n:], clocks) {
		return fmt.Errorf("%w: invalid CPU time", ErrDamaged)
	}
	a.Age, a.Elapsed = a.Age+r.passed(), a.Elapsed+int64(r.passed()/usage.Tick)+1
	_ = usage.Set(r.p.PID, a) // a full /run is no reason to lose it
	return r.setCPUClocks(clocks)
}
