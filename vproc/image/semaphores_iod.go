package image

import (
	"context"
	"errors"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// iod can die when it has transferred only some adjustments. Its helper process keeps them, so the difference between
// two lists tells which ones.

// undoTime limits a transfer. It exceeds the time that PID 1 needs to replace a hung iod.
const undoTime = 2 * time.Minute

// acrossRestarts repeats f for as long as iod dies during it.
func acrossRestarts(f func(ctx context.Context, again bool) error) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), undoTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if err = f(ctx, err != nil); !errors.Is(err, api.ErrEnded) {
			break
		}
	}
	return err
}

// askUndo makes a request that may be repeated.
func askUndo(method string, pid int, all []sys.Adjustment, reply any) error {
	return acrossRestarts(func(ctx context.Context, _ bool) error {
		return callIOD(ctx, method, api.Undo{PID: int32(pid), All: all}, reply)
	})
}

// listInIOD returns the adjustments that iod has for a process. An older iod lacks the method.
func listInIOD(pid int) (all []sys.Adjustment, err error) {
	err = askUndo(api.MethodListUndo, pid, nil, &all)
	return all, err
}

// giveToIOD adds adjustments to those that iod has for a process, and returns the ones that it has not added.
func giveToIOD(pid int, all []sys.Adjustment) (rest []sys.Adjustment, err error) {
	before, unlisted := listInIOD(pid)
	rest = slices.Clone(all)
	err = acrossRestarts(func(ctx context.Context, again bool) error {
		if again {
			now, err := listInIOD(pid)
			if err = errors.Join(err, unlisted); err != nil {
				return err
			}
			rest = subtractUndo(all, subtractUndo(now, before))
		}
		return callIOD(ctx, api.MethodKeepUndo, api.Undo{PID: int32(pid), All: rest}, &rest)
	})
	return rest, err
}

// takeFromIOD removes and returns the adjustments that iod has for a process.
func takeFromIOD(pid int) (taken []sys.Adjustment, err error) {
	before, unlisted := listInIOD(pid)
	err = acrossRestarts(func(ctx context.Context, again bool) error {
		err := callIOD(ctx, api.MethodTakeUndo, api.Undo{PID: int32(pid)}, &taken)
		if err != nil || !again {
			return err
		}
		left, err := listInIOD(pid)
		if err = errors.Join(err, unlisted); err == nil {
			taken = subtractUndo(before, left)
		}
		return err
	})
	return taken, err
}

// subtractUndo returns the adjustments that turn b into a.
func subtractUndo(a, b []sys.Adjustment) (difference []sys.Adjustment) {
	sums := map[[2]int]int{}
	for _, x := range a {
		sums[[2]int{x.Set, x.Number}] += x.By
	}
	for _, x := range b {
		sums[[2]int{x.Set, x.Number}] -= x.By
	}
	for semaphore, by := range sums {
		if by != 0 {
			difference = append(difference, sys.Adjustment{Set: semaphore[0], Number: semaphore[1], By: by})
		}
	}
	return difference
}
