package relief

import (
	"testing"
	"testing/synctest"
	"time"
)

// Only a slow task gets a replacement, once, and also after an idle period.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replacements := make(chan struct{}, 10)
		w := New(func() { replacements <- struct{}{} })
		defer w.Stop()
		task := uint64(0)
		run := func(d time.Duration) bool {
			task++
			w.Begin(task)
			<-time.After(d)
			synctest.Wait()
			return w.End(task)
		}
		for round := range 3 {
			for range 100 {
				if !run(slowTime - 1) {
					t.Fatal("a quick task was relieved")
				}
			}
			<-time.After(time.Duration(round) * slowTime)
			if run(time.Duration(1+round)*slowTime) || len(replacements) != round+1 {
				t.Fatalf("%d replacements for %d slow tasks", len(replacements), round+1)
			}
		}
	})
}

func TestLateTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := New(func() { t.Error("the timer of an earlier task relieved a new one") })
		defer w.Stop()
		w.Begin(1)
		w.relieve()
	})
}
