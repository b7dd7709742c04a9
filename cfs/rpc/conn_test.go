package rpc

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// The delay doubles while batches follow each other, up to a limit, and is short again after a pause.
func TestBatchDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		sender, receiver := NewConn(near), NewConn(far)
		defer sender.Close()
		defer receiver.Close()
		for i, step := range []struct{ idle, want time.Duration }{
			{time.Second, batchTime}, {0, 2 * batchTime}, {streamGap, 4 * batchTime}, {0, 8 * batchTime},
			{0, 16 * batchTime}, {0, maxBatchTime}, {0, maxBatchTime}, {streamGap + 1, batchTime},
		} {
			<-time.After(step.idle) // advances the fake clock
			began := time.Now()
			sender.Queue([]byte("change"), nil)
			sender.FlushLater()
			if _, err := receiver.Receive(nil); err != nil || time.Since(began) != step.want {
				t.Errorf("batch %d: arrived after %v (%v), want %v", i, time.Since(began), err, step.want)
			}
		}
	})
}
