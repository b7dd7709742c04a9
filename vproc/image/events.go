package image

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/inject"
)

// anonymous recognises a kind that has no inode of its own.
func anonymous(name string) func(*openFile) bool {
	return func(f *openFile) bool { return f.link == "anon_inode:["+name+"]" }
}

// Values of an eventfd are its count, and EFD_SEMAPHORE or 0.

func describeEventfd(s *Snapshot, f *openFile) error {
	f.Values = []uint64{number(f.info, "eventfd-count", 16), number(f.info, "eventfd-semaphore", 10)}
	return sharedWith(s.others.sharer(f))
}

func reopenEventfd(r *Restorer, f *File) (int, error) {
	fd, err := r.keep(unix.Eventfd(0, unix.EFD_CLOEXEC|int(f.Values[1])))
	if err == nil {
		_, err = unix.Write(fd, inject.Bytes(f.Values[0]))
	}
	return fd, err
}

// Values of a signalfd is its mask.

func describeSignalfd(_ *Snapshot, f *openFile) error {
	f.Values = []uint64{number(f.info, "sigmask", 16)}
	return nil
}

func reopenSignalfd(r *Restorer, f *File) (int, error) {
	return r.keep(unix.Signalfd(-1, &unix.Sigset_t{Val: [16]uint64{f.Values[0]}}, unix.SFD_CLOEXEC))
}

// Values of a timerfd are its clock and how often it has expired; Data is struct itimerspec.

func describeTimerfd(s *Snapshot, f *openFile) error {
	if number(f.info, "settime flags", 8)&unix.TFD_TIMER_CANCEL_ON_SET != 0 {
		return errors.New("the timer watches for changes of this machine's clock (TFD_TIMER_CANCEL_ON_SET)")
	}
	const tries = 8
	for try := 1; ; try++ { // until it does not expire meanwhile
		var setting unix.ItimerSpec
		before := number(f.info, "ticks", 10)
		err := unix.TimerfdGettime(f.own, &setting)
		if err == nil {
			f.info, err = proc.File(f.pid, fmt.Sprint("fdinfo/", f.fd))
		}
		if err != nil {
			return err
		}
		if ticks := number(f.info, "ticks", 10); ticks == before || try == tries {
			f.Values, f.Data = []uint64{number(f.info, "clockid", 10), ticks}, inject.Bytes(setting)
			return sharedWith(s.others.sharer(f))
		}
	}
}

func reopenTimerfd(r *Restorer, f *File) (int, error) {
	return r.keep(unix.TimerfdCreate(int(f.Values[0]), unix.TFD_CLOEXEC))
}

func finishTimerfd(r *Restorer, f *File, b *inject.Batch) error {
	const setTicks = 0x40085400 // TFD_IOC_SET_TICKS
	b.Call("set a timerfd", unix.SYS_TIMERFD_SETTIME, f.first(), 0, later(f.Data, r.passed(), time.Nanosecond), 0)
	if ticks := f.Values[1]; ticks != 0 {
		b.Call("set a timerfd", unix.SYS_IOCTL, f.first(), setTicks, inject.Bytes(ticks))
	}
	return nil
}
