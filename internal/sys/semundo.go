package sys

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sort"
	"strconv"

	"golang.org/x/sys/unix"
)

// Adjustment is what the end of a process adds to a semaphore: semadj in semop(2).
//
// Nothing tells or sets it. But a pair of operations, of which one has SEM_UNDO, changes it and leaves the value as it
// is; and it must stay within 16 bits (perform_atomic_semop_slow in ipc/sem.c). So a call of such pairs, which ends
// with operations that cannot be done, changes nothing and says by ERANGE whether it is above a number.
type Adjustment struct {
	Set    int `json:"set"`
	Number int `json:"number"`
	By     int `json:"by"`
}

// Semop has a thread call semop(2). The error is a plain unix.Errno if it is the kernel's answer.
type Semop func(set int, operations []byte) error

// OperationSize is that of struct sembuf.
const OperationSize = 6

// semMost is SEMVMX and SEMAEM. Half of it can be added to any value, or taken.
const semMost, semHalf = 1<<15 - 1, 1<<14 - 1

// OperatedSets is how many semaphores each set of this kernel has that anybody has operated on.
func OperatedSets() map[int]int {
	const columnID, columnCount, columnOperated = 1, 3, 8
	text, _ := ReadKernelFile("/proc/sysvipc/sem") // the kernel has none
	sets := map[int]int{}
	for line := range bytes.Lines(text) {
		if numberAt(line, columnOperated) != 0 {
			sets[numberAt(line, columnID)] = numberAt(line, columnCount)
		}
	}
	return sets
}

func numberAt(line []byte, column int) (n int) {
	if all := bytes.Fields(line); column < len(all) {
		n, _ = strconv.Atoi(string(all[column]))
	}
	return n
}

// Take takes all adjustments from the thread, but those on sets that it may not alter. With an error it returns those
// that it has taken.
func (do Semop) Take() ([]Adjustment, error) { return scanSets(do.take) }

// List returns what Take would take, and changes nothing.
func (do Semop) List() ([]Adjustment, error) { return scanSets(do.list) }

// Get returns the thread's adjustment on the semaphore of a.
func (do Semop) Get(a Adjustment) (Adjustment, error) {
	found, err := do.list(a.Set, a.Number, a.Number+1)
	a.By = sum(found)
	return a, err
}

// Clear discards the thread's adjustment on the semaphore of a. It returns how much it has taken, even with an error.
func (do Semop) Clear(a Adjustment) (int, error) {
	taken, err := do.take(a.Set, a.Number, a.Number+1)
	return sum(taken), err
}

// Put replaces the thread's adjustment on a semaphore.
func (do Semop) Put(a Adjustment) error {
	if _, err := do.Clear(a); err != nil || a.By == 0 {
		return err
	}
	return do.add(a)
}

func sum(all []Adjustment) (by int) {
	for _, a := range all {
		by += a.By
	}
	return by
}

// Touch makes the thread's process the last user (GETPID) of the semaphore of a, if it may alter that.
func (do Semop) Touch(a Adjustment) {
	value := valueOf(a.Set, a.Number)
	_ = do(a.Set, shift(shift(nil, a.Number, value, 1), a.Number, value, -1))
}

// scanSets calls scan for all semaphores that may have adjustments, in ranges that fit into one call of semop(2).
func scanSets(scan func(set, first, end int) ([]Adjustment, error)) (all []Adjustment, err error) {
	const perSemaphore, perEnd = 6, 2 // operations of a probe
	most := 0
	for set, count := range OperatedSets() {
		if most == 0 {
			limits, _ := os.ReadFile("/proc/sys/kernel/sem")
			most = max(1, (numberAt(limits, 2)-perEnd)/perSemaphore) // SEMOPM
		}
		for first := 0; first < count; first += most {
			found, err := scan(set, first, min(first+most, count))
			if all = append(all, found...); err != nil {
				return all, err
			}
		}
	}
	return all, nil
}

func (do Semop) list(set, first, end int) ([]Adjustment, error) {
	p := prober{do: do, set: set}
	found := p.find(first, end)
	return found, p.err
}

// take repeats until nothing is left: if SETVAL clears an adjustment meanwhile, the next round makes up for it.
func (do Semop) take(set, first, end int) (taken []Adjustment, _ error) {
	const rounds = 8
	for range rounds {
		found, err := do.list(set, first, end)
		if err != nil || len(found) == 0 {
			return taken, err
		}
		for _, a := range found {
			if err := do.add(Adjustment{a.Set, a.Number, -a.By}); err != nil {
				return taken, err
			}
			taken = append(taken, a)
		}
	}
	return taken, nil
}

// Denied reports whether the thread may not alter a set. Its adjustments there then seem to be zero.
func (do Semop) Denied(set int) bool {
	impossible := appendOperation(appendOperation(nil, 0, -semMost, 0), 0, -1, 0)
	return errors.Is(do(set, impossible), unix.EACCES)
}

// Forfeited finds a set that the thread may not alter, although it may have done so earlier: its process has
// changed its credentials, or was the last to operate on a semaphore.
func (do Semop) Forfeited(pid int, changedCredentials bool) (set int, found bool) {
	const getPID = 11
	for set, count := range OperatedSets() {
		if !do.Denied(set) {
			continue
		} else if changedCredentials {
			return set, true
		}
		for number := range count {
			if last, _, _ := unix.Syscall(unix.SYS_SEMCTL, uintptr(set), uintptr(number), getPID); int(last) == pid {
				return set, true
			}
		}
	}
	return 0, false
}

// Give adds adjustments to those of the thread. With an error it returns those that it has not added.
func (do Semop) Give(all []Adjustment) (rest []Adjustment, err error) {
	for _, a := range all {
		if failed := do.add(a); failed != nil {
			rest, err = append(rest, a), failed
		}
	}
	return rest, err
}

func (do Semop) add(a Adjustment) (err error) {
	if a.By < -semMost-1 || a.By > semMost+1 || a.Number != int(uint16(a.Number)) {
		return fmt.Errorf("invalid semaphore adjustment %+v", a)
	}
	for range 3 { // the value may go from one half of its range to the other
		err = do(a.Set, shift(nil, a.Number, valueOf(a.Set, a.Number), a.By))
		if err == nil || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EIDRM) { // or the set is gone
			return nil
		}
	}
	return fmt.Errorf("semaphore %d of set %d: %w", a.Number, a.Set, err)
}

func valueOf(set, number int) int {
	const getVal = 12
	value, _, _ := unix.Syscall(unix.SYS_SEMCTL, uintptr(set), uintptr(number), getVal) // or the set is gone
	return int(value)
}

// prober finds adjustments on one set.
type prober struct {
	do  Semop
	set int
	err error
}

// find is those of the semaphores from first to before end.
func (p *prober) find(first, end int) []Adjustment {
	for _, room := range []int{semMost, -semMost - 1} {
		if !p.overflows(first, end, room) {
			continue
		}
		if middle := (first + end) / 2; middle > first {
			return slices.Concat(p.find(first, middle), p.find(middle, end))
		}
		sign := max(-1, min(1, room))
		fits := sort.Search(sign*room, func(n int) bool { return p.overflows(first, end, sign*(n+1)) })
		return []Adjustment{{p.set, first, room - sign*fits}}
	}
	return nil
}

// overflows reports whether the adjustment of any of these semaphores has no room for so much more.
func (p *prober) overflows(first, end, by int) bool {
	var operations []byte
	for number := first; number < end; number++ {
		operations = shift(operations, number, valueOf(p.set, number), by)
	}
	err := p.do(p.set, appendOperation(appendOperation(operations, first, -semMost, 0), first, -1, 0))
	if _, kernels := err.(unix.Errno); !kernels && p.err == nil { //nolint:errorlint // see Semop
		p.err = err
	}
	return errors.Is(err, unix.ERANGE)
}

// shift appends the operations that add to the adjustment of a semaphore which has this value.
func shift(operations []byte, number, value, by int) []byte {
	const undo = 0x1000 // SEM_UNDO
	for by != 0 {
		step := max(-semHalf, min(semHalf, by))
		changes, flags := [2]int{-step, step}, [2]uint16{undo, 0}
		if step > 0 == (value <= semHalf) {
			changes, flags = [2]int{step, -step}, [2]uint16{0, undo}
		}
		for i := range 2 {
			operations = appendOperation(operations, number, changes[i], flags[i])
		}
		by -= step
	}
	return operations
}

func appendOperation(operations []byte, number, change int, flags uint16) []byte {
	for _, field := range []uint16{uint16(number), uint16(change), flags | unix.IPC_NOWAIT} {
		operations = binary.NativeEndian.AppendUint16(operations, field)
	}
	return operations
}
