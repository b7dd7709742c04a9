package sysv

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/testkit"
)

func newLedger(t *testing.T, dir string) *ledger {
	messages, err := os.OpenFile(filepath.Join(dir, "messages"), os.O_RDWR|os.O_CREATE, 0o600)
	testkit.Must(t, err)
	l, err := openLedger(filepath.Join(dir, "ledger"), messages)
	testkit.Must(t, err)
	t.Cleanup(func() { _, _ = unix.Munmap(l.replies.Mem), messages.Close() })
	return l
}

// Attempts are lost, come late, or are made and their answers lost: each call is done once, and its caller gets that result.
func TestOnce(t *testing.T) {
	ctx := t.Context()
	for seed := range uint64(50) {
		l, chance := newLedger(t, t.TempDir()), rand.New(rand.NewPCG(seed, 0))
		done := map[uint64]int{}
		arrive := func(r *Request) *Reply {
			_, end, err := l.begin(ctx, ctx, callKey{2, r.GetSeq()}, r)
			if err != nil {
				return nil
			}
			reply := &Reply{Done: chance.IntN(3) > 0, Value: int64(r.GetAttempt())}
			if end(reply); reply.GetDone() {
				done[r.GetSeq()]++
			}
			return reply
		}
		var late []*Request
		for seq, attempt := uint64(1), uint64(1); seq <= 100; attempt++ {
			if len(late) > 0 && chance.IntN(3) == 0 {
				arrive(late[0])
				late = late[1:]
			}
			r := &Request{Seq: seq, Attempt: attempt, Tid: 7}
			var reply *Reply
			switch chance.IntN(3) {
			case 0:
				reply = arrive(r)
			case 1:
				arrive(r)
			default:
				late = append(late, r)
			}
			if reply == nil {
				var err error
				reply, err = l.settle(ctx, ctx, callKey{2, seq}, r)
				testkit.Must(t, err)
			}
			if reply.GetDone() != (done[seq] == 1) || reply.GetDone() && reply.GetValue() != int64(attempt) {
				t.Fatalf("seed %d: call %d was done %d times, and attempt %d is told %v", seed, seq, done[seq], attempt, reply)
			}
			if reply.GetDone() {
				seq++
			}
		}
		for _, r := range late {
			if arrive(r); done[r.GetSeq()] != 1 {
				t.Fatalf("seed %d: call %d was done %d times", seed, r.GetSeq(), done[r.GetSeq()])
			}
		}
	}
}

func TestLedgerOfAKilledRole(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	before := newLedger(t, dir)
	replies := []*Reply{1: {Done: true, Value: 5}, {Done: true, Value: 3, Out: []byte("the type123")}, {}, nil}
	for seq := 1; seq < len(replies); seq++ {
		_, end, err := before.begin(ctx, ctx, callKey{127, uint64(seq)}, &Request{Attempt: 1, Tid: int32(seq)})
		testkit.Must(t, err)
		if before.claim(callKey{127, uint64(seq)}); replies[seq] != nil {
			before.store(callKey{127, uint64(seq)}, replies[seq])
			end(replies[seq])
		}
	}
	after, lost := newLedger(t, dir), -int64(unix.EIO)
	for seq, want := range map[uint64]int64{1: 5, 2: 3, 3: 0, 4: lost, 5: 0} {
		got, err := after.settle(ctx, ctx, callKey{127, seq}, &Request{Attempt: 1})
		if testkit.Must(t, err); got.GetValue() != want || got.GetDone() != (want != 0) {
			t.Errorf("call %d: %v, want %d", seq, got, want)
		}
	}
}

func TestLedgerIsBounded(t *testing.T) {
	ctx, l := t.Context(), newLedger(t, t.TempDir())
	var ends []func(*Reply)
	begin := func(life context.Context, seq int) error {
		_, end, err := l.begin(ctx, life, callKey{2, uint64(seq)}, &Request{Attempt: 1, Tid: int32(seq)})
		if err == nil {
			ends = append(ends, end)
		}
		return err
	}
	for seq := range ledgerSlots {
		testkit.Must(t, begin(ctx, seq))
	}
	if err := begin(ctx, ledgerSlots); !errno.Is(err, errno.Full) {
		t.Errorf("one more than fits: %v", err)
	}
	for _, end := range ends {
		end(&Reply{Done: true})
	}
	if begin(ctx, 1) == nil || begin(context.Background(), 1) != nil {
		t.Error("a number is used once in each life of its node")
	}
	ends[len(ends)-1](nil)
	if l.sweep(time.Now().Add(time.Second)); len(l.free) != ledgerSlots || len(l.latest) > 0 {
		t.Errorf("%d slots are free, %d threads known", len(l.free), len(l.latest))
	}
}

func TestEvictedReplyIsNotRepeated(t *testing.T) {
	ctx, l := t.Context(), newLedger(t, t.TempDir())
	r := &Request{Attempt: 1}
	_, end, err := l.begin(ctx, ctx, callKey{2, 5}, r)
	testkit.Must(t, err)
	end(&Reply{Done: true})
	l.entries[callKey{2, 5}].at = time.Now().Add(-time.Minute)
	l.users.AddN(0, ledgerSlots)
	l.hasRoom(0)
	l.users.AddN(0, -ledgerSlots)
	check := func(life context.Context, key callKey, want unix.Errno) {
		t.Helper()
		got, err := l.settle(ctx, life, key, r)
		if testkit.Must(t, err); got.GetValue() != -int64(want) || got.GetDone() != (want != 0) {
			t.Errorf("call %v: %v, want error %d", key, got, want)
		}
	}
	check(ctx, callKey{2, 5}, unix.EIO)
	check(ctx, callKey{2, 5}, unix.EIO) // the first answer was lost
	check(ctx, callKey{2, 6}, 0)
	check(ctx, callKey{3, 5}, 0)
	check(context.Background(), callKey{2, 5}, 0) // after a reboot
}
