package usage

import (
	"cmp"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Tick is the unit of proc_pid_stat(5) and times(2).
const Tick = 10 * time.Millisecond

// Usage is the part of getrusage(2) that goes from node to node. It has a fixed size, for package wire.
type Usage struct {
	User, System time.Duration
	MaxRSS       int64 // KiB
}

// From is that of a struct rusage.
func From(r *unix.Rusage) Usage {
	return Usage{time.Duration(r.Utime.Nano()), time.Duration(r.Stime.Nano()), r.Maxrss}
}

// Into puts it into a struct rusage.
func (u Usage) Into(r *unix.Rusage) {
	r.Utime, r.Stime, r.Maxrss = unix.NsecToTimeval(int64(u.User)), unix.NsecToTimeval(int64(u.System)), u.MaxRSS
}

// Max has the greater of each number.
func (u Usage) Max(v Usage) Usage {
	return Usage{max(u.User, v.User), max(u.System, v.System), max(u.MaxRSS, v.MaxRSS)}
}

func (u Usage) plus(v Usage) Usage {
	return Usage{u.User + v.User, u.System + v.System, max(u.MaxRSS, v.MaxRSS)}
}

// beyond is what must be added to v to have u at least.
func (u Usage) beyond(v Usage) Usage {
	return Usage{max(u.User-v.User, 0), max(u.System-v.System, 0), u.MaxRSS}
}

func (u Usage) time() time.Duration { return u.User + u.System }

// Account is what a process has used, and the children that it has waited for. It has a fixed size.
type Account struct {
	Own, Children Usage
	Age           time.Duration // since its start
	Elapsed       int64         // the result of times(2)
}

// Fields of proc_pid_stat(5), from 1.
const statMinorFaults, statMajorFaults, statUser, statStart = 10, 12, 14, 22

// statOf is the numbers up to statStart.
func statOf(pid int) (numbers [statStart + 1]int64, err error) {
	stat, err := sys.ReadKernelFile("/proc/.local/" + strconv.Itoa(pid) + "/stat") // the clusterwide file is corrected
	if err != nil {
		stat, err = proc.File(pid, "stat")
	}
	for i, field := range proc.StatFields(stat) {
		if n := i + 3; n < len(numbers) {
			numbers[n], _ = strconv.ParseInt(field, 10, 64) // but for its state
		}
	}
	return numbers, err
}

// counted is what the kernel has counted for a process, rounded down to ticks.
func counted(pid int) (Account, error) {
	stat, err := statOf(pid)
	ticks := func(field int) time.Duration { return time.Duration(stat[field]) * Tick }
	var boot unix.Timespec
	now, failed := unix.Times(nil)
	err = cmp.Or(err, failed, unix.ClockGettime(unix.CLOCK_BOOTTIME, &boot))
	return Account{
		Own:      Usage{User: ticks(statUser), System: ticks(statUser + 1)},
		Children: Usage{User: ticks(statUser + 2), System: ticks(statUser + 3)},
		Age:      time.Duration(boot.Nano()) - ticks(statStart), Elapsed: int64(now),
	}, err
}

// Read is the account of a process of this node. No number of it ever goes back, or is less than the kernel has told
// the process before it had an entry.
func Read(pid int) (Account, error) { return here.read(pid) }

func (l ledger) read(pid int) (Account, error) {
	more, _ := l.uncounted(pid)
	return countedWith(pid, more)
}

func countedWith(pid int, more Account) (Account, error) {
	a, err := counted(pid)
	if more.Children.time() > 0 { // for what was rounded off
		more.Children = more.Children.Max(Usage{User: Tick, System: Tick})
	}
	return Account{a.Own.plus(more.Own), a.Children.plus(more.Children), a.Age + more.Age,
		a.Elapsed + more.Elapsed}, err
}

// Set makes a the account of a process of this node, as far as the kernel has not counted more. If started is not
// nil, it takes the place of a.Age and becomes the result of Started.
func Set(pid int, a Account, started *int64) error { return here.set(pid, a, started) }

func (l ledger) set(pid int, a Account, started *int64) error {
	k, err := counted(pid)
	if err != nil {
		return err
	}
	age := max(a.Age-k.Age, 0)
	if started != nil {
		stat, err := statOf(pid)
		if err != nil {
			return err
		}
		age = time.Duration(stat[statStart]-*started) * Tick
	}
	return l.book(pid, Account{a.Own.beyond(k.Own), a.Children.beyond(k.Children), age, a.Elapsed - k.Elapsed})
}

// Of is all that a process and its children have used, which has just ended on this node.
func Of(e proc.Exit, pidfd *os.File) Usage { return here.of(e, pidfd) }

func (l ledger) of(e proc.Exit, pidfd *os.File) Usage {
	u := Usage{time.Duration(e.UserTime) * time.Microsecond, time.Duration(e.SystemTime) * time.Microsecond, e.MaxRSS}
	who := process{PID: e.PID}
	if sys.Control(pidfd, func(fd int) (err error) { who.Life, err = sys.Inode(fd); return err }) != nil {
		return u
	}
	noted := l.entryOf(who)
	if noted.More.Age != 0 && noted.sum() == (Usage{}) { // many commands have such an entry, and need it no longer
		_ = os.Remove(l.path(int(who.PID)))
	}
	return u.plus(noted.sum())
}
