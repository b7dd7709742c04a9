package holder

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// listFile has the List of this node. It does not exist while the list is empty.
	listFile = keeper.RunDir + "/lost-locks"
	// doubtTime is how long Check waits to learn whether a lock is lost.
	doubtTime = 10 * time.Second
)

// The errors of Check.
var (
	ErrLost = errors.New("the process relies on a file lock that was lost when a node was declared dead; " +
		"close the locked file and lock it again")
	ErrDoubtful = errors.New("the process relies on a file lock that its node cannot confirm; see `ssi status`")
)

// List tells the other daemons of a node which processes CFS keeps from changing files.
type List struct {
	Lost     []Set // the holders of lost locks
	Doubtful []Set // the holders of locks that may turn out to be lost
}

// Publish replaces the list of this node. If there is no space for it, all checks fail until the next call.
func (l List) Publish() error { return l.write(listFile) }

func (l List) write(path string) error {
	if len(l.Lost)+len(l.Doubtful) == 0 {
		return os.RemoveAll(path)
	}
	text, err := json.Marshal(l)
	if err != nil {
		return err
	}
	if err = whole.Write(path, 0o644, text); err != nil {
		return errors.Join(err, os.WriteFile(path, nil, 0o644)) // an empty file needs no space
	}
	return nil
}

// Listed reports whether the list has any entry, in which case Check may wait.
func Listed() bool {
	_, err := os.Lstat(listFile)
	return err == nil
}

// Check returns an error if a thread holds a lost lock, and waits while that is in doubt.
func Check(ctx context.Context, tid int) (err error) {
	if err = CheckNow(tid); !errors.Is(err, ErrDoubtful) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, doubtTime)
	defer cancel()
	for range retry.Until(ctx, 10*time.Millisecond, 250*time.Millisecond) {
		if err = CheckNow(tid); !errors.Is(err, ErrDoubtful) {
			return err
		}
	}
	return ErrDoubtful
}

// Current returns the published list, including the claims that are known to be lost.
func Current() (List, error) {
	list, err := readList(listFile)
	claims, failed := LostClaims(0)
	list.Lost = append(list.Lost, claims...)
	return list, errors.Join(err, failed)
}

func readList(path string) (list List, _ error) {
	text, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return list, nil
	case err == nil && len(text) == 0:
		err = fmt.Errorf("%s could not be written; free some space there and end the programs that hold locks", path)
	case err == nil:
		err = json.Unmarshal(text, &list)
	}
	return list, err
}

// CheckNow is Check without waiting.
func CheckNow(tid int) error {
	var l lineage
	list, err := Current()
	if err == nil && len(list.Lost)+len(list.Doubtful) > 0 {
		l, err = search{}.lineage(tid)
	}
	switch {
	case err != nil:
		return fmt.Errorf("check for lost locks: %w", err)
	case l.inAny(list.Lost):
		return ErrLost
	case l.inAny(list.Doubtful):
		return ErrDoubtful
	}
	return nil
}

// ExcludeMappers makes sure that no holder of a lost lock can change a file through a mapping, before another node
// uses the file. It kills such holders and returns their PIDs, and waits while their locks are in doubt.
func ExcludeMappers(ctx context.Context, file File) (killed []int, _ error) {
	ctx, cancel := context.WithTimeout(ctx, doubtTime)
	defer cancel()
	for range retry.Until(ctx, 10*time.Millisecond, 250*time.Millisecond) {
		list, err := Current()
		doubtful := false
		if err == nil && len(list.Doubtful) > 0 {
			doubtful, err = CanWrite(list.Doubtful, file)
		}
		if err != nil || !doubtful && len(list.Lost) == 0 {
			return nil, err
		} else if !doubtful {
			return KillMappers(list.Lost, file)
		}
	}
	return nil, ErrDoubtful
}
