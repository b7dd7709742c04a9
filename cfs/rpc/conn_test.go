package rpc

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// Only a batch that directly follows another is delayed for longer, and the delay does not grow.
func TestBatchDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		sender, receiver := NewConn(near), NewConn(far)
		defer sender.Close()
		defer receiver.Close()
		for i, step := range []struct{ idle, want time.Duration }{
			{time.Second, batchTime}, {0, busyBatchTime}, {0, busyBatchTime}, {time.Second, batchTime},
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
