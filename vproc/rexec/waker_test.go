package rexec

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/vproc/rexec/protocol"
)

// The caller is not told of a stop while the waker could still continue it.
func TestStopWaitsForAcknowledgement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWaker(&api.Call{}, nil)
		w.pidfd, _ = os.Open(os.DevNull)
		defer w.close()
		w.beforeSend(protocol.KindContinued)
		var sent atomic.Bool
		go func() { w.beforeSend(protocol.KindStopped); sent.Store(true) }()
		if synctest.Wait(); sent.Load() {
			t.Error("the stop overtakes the acknowledgement")
		}
		w.received(protocol.KindAwake)
		if synctest.Wait(); !sent.Load() {
			t.Error("the stop waits after the acknowledgement")
		}
	})
}

func TestFullQueueKeepsLatestState(t *testing.T) {
	const stop, cont = unix.WaitStatus(unix.SIGSTOP<<8 | 0x7f), unix.WaitStatus(0xffff)
	p := newProcess(0, nil)
	for range maxEvents {
		p.post(stop)
		p.post(cont)
	}
	var last unix.WaitStatus
	for len(p.events) > 0 {
		last = <-p.events
	}
	if last != cont {
		t.Errorf("the last event is %#x, want %#x", last, cont)
	}
}
