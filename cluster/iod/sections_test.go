package iod

import (
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/retry"
	"ssi/internal/testkit"
)

func TestSections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Sections
		leave := s.Enter(nil)
		for _, want := range []time.Duration{time.Second, 0} { // a long section stalls the others only once
			began := time.Now()
			if closed := s.close(time.Second); closed || time.Since(began) != want {
				t.Errorf("close returned %v after %v; want false after %v", closed, time.Since(began), want)
			}
			s.open()
		}
		leave()
		s.next = time.Time{} // skip the backoff
		time.AfterFunc(time.Millisecond, s.Enter(nil))
		if !s.close(time.Second) {
			t.Error("close did not wait for a short section")
		}
		events := make(chan string, 2)
		go func() {
			defer s.Enter(func() { events <- "aside" })()
			events <- "entered"
		}()
		if synctest.Wait(); len(events) != 1 || <-events != "aside" {
			t.Fatal("a section has begun after close")
		}
		s.open()
		<-events
	})
}

func TestSectionsBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Sections
		const tries = 300
		began := time.Now()
		for range tries {
			leave := s.Enter(nil)
			s.close(drainTime)
			s.open()
			leave()
			testkit.Must(t, retry.Pause(t.Context(), quietTime)) // as in awaitRetirement
		}
		total := time.Since(began)
		if stalled := total - tries*quietTime; stalled > total/10 || stalled < 5*drainTime {
			t.Errorf("sections were blocked for %v of %v", stalled, total)
		}
	})
}
