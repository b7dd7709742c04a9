package server

import (
	"testing"
	"testing/synctest"
	"time"
)

// Exactly one goroutine reads after a job: the same after a quick one, and another during a slow one.
func TestInlineJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resumed := make(chan struct{}, 2)
		j := inlineJob{resume: func() { resumed <- struct{}{} }}
		if !j.run(func() {}) {
			t.Error("a quick job was overtaken")
		}
		<-time.After(2 * maxStall) // advances the fake clock
		if len(resumed) > 0 {
			t.Error("a second reader has started after the job")
		}
		began := time.Now()
		if j.run(func() { <-resumed }) || time.Since(began) != maxStall {
			t.Errorf("a slow job has kept the link for %v, or keeps reading", time.Since(began))
		}
	})
}
