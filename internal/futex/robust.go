package futex

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"time"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// The word of a robust mutex is the owner's thread ID and these flags (Documentation/locking/robust-futex-ABI.rst).
const hasWaiters, ownerDied = 1 << 31, 1 << 30

// Abandoned is the word of a robust mutex with waiters whose owner has died.
const Abandoned uint32 = hasWaiters | ownerDied

// Owner returns the thread ID in a word that has the form of a robust mutex with waiters, and otherwise 0.
func Owner(word uint32) int {
	if word&Abandoned != hasWaiters {
		return 0
	}
	return int(word &^ hasWaiters)
}

// RobustWaiters returns one waiter for each robust mutex in some files and each owner that it is believed to have.
func RobustWaiters(files map[sys.FileID]bool) (found []Waiter) {
	seen := map[Waiter]bool{}
	for _, w := range NewWatcher().Waiters(files, time.Time{}) {
		mutex := Waiter{File: w.File, Offset: w.Offset, Value: w.Value}
		if !seen[mutex] && Owner(w.Value) != 0 && sys.AcquiresRobust(w.TID, w.Address) {
			seen[mutex], found = true, append(found, w)
		}
	}
	return found
}

// RobustOwners returns the threads that may hold a robust mutex in one of some files. The list of a thread's mutexes
// runs through these files and cannot be read, so any mutex counts if its process maps one of them.
func RobustOwners(files map[sys.FileID]bool) (tids []int) {
	for _, pid := range mappers(files) {
		for _, tid := range threads(pid) {
			if owns, _ := ownsRobust(tid); owns {
				tids = append(tids, tid)
			}
		}
	}
	return tids
}

// OwnerExists reports whether this node has a thread that may hold a robust mutex under an ID, in any PID namespace.
func OwnerExists(id int) bool {
	mayOwn := func(tid int) bool {
		if !hasID(tid, id) {
			return false
		}
		owns, known := ownsRobust(tid)
		status, _ := proc.File(tid, "status")
		return owns || !known && bytes.Contains(status, []byte("\nVmSize:")) // a zombie has no memory
	}
	return mayOwn(id) || slices.ContainsFunc(proc.Others(), func(pid int) bool {
		return len(namespaceIDs(pid)) > 1 && slices.ContainsFunc(threads(pid), mayOwn)
	})
}

// HasThread reports whether a process has a thread that would store id in a mutex that it locks.
func HasThread(pid, id int) bool {
	return slices.ContainsFunc(threads(pid), func(tid int) bool { return hasID(tid, id) })
}

// hasID reports whether id is the ID of a thread in its own PID namespace.
func hasID(tid, id int) bool {
	ids := namespaceIDs(tid)
	return len(ids) > 0 && string(ids[len(ids)-1]) == strconv.Itoa(id)
}

// ownsRobust reports whether a thread holds a robust mutex, or may just be taking or releasing one.
func ownsRobust(tid int) (owns, known bool) {
	list, known := sys.RobustListOf(tid)
	if list.Holds || list.Pending == 0 {
		return list.Holds, known
	}
	call, _ := proc.ReadSyscall(tid)
	_, _, waits := sharedWait(call)
	return !waits, true
}

func namespaceIDs(tid int) [][]byte {
	status, _ := proc.File(tid, "status") // empty if the thread has ended
	return bytes.Fields(proc.Field(status, "NSpid"))
}

func threads(pid int) []int {
	tids, _ := proc.Numbers(fmt.Sprintf("/proc/%d/task", pid)) // none if the process has ended
	return tids
}
