package spin

import (
	"os"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// after returns a condition that holds from its nth call on.
func after(n int) (ready func() bool, calls *int) {
	calls = new(int)
	return func() bool { *calls++; return *calls >= n }, calls
}

func TestPollsOnlyWithSpareCPU(t *testing.T) {
	for _, spare := range []bool{false, true} {
		s := Spinner{load: func() bool { return spare }}
		ready, calls := after(100)
		if got := s.Until(time.Hour, ready); got != spare || !spare && *calls != 1 {
			t.Errorf("spare CPU %v: result %v after %d calls", spare, got, *calls)
		}
	}
}

// TestIgnoresBriefLoad: a Spinner stops polling only if no CPU has been spare for sparePeriod.
func TestIgnoresBriefLoad(t *testing.T) {
	spare, began := true, time.Now()
	s := Spinner{load: func() bool { return spare }}
	s.mayPoll(began)
	spare = false
	if !s.mayPoll(began.Add(loadPeriod)) {
		t.Error("it does not poll after a single reading without a spare CPU")
	}
	if s.mayPoll(began.Add(sparePeriod)) {
		t.Error("it polls under lasting load")
	}
}

// TestBacksOff: a Spinner that never succeeds polls rarely, and one success restores it.
func TestBacksOff(t *testing.T) {
	const waits = 6400
	s, polled := Spinner{load: func() bool { return true }}, 0
	for range waits {
		calls := 0
		if s.Until(0, func() bool { calls++; return false }) {
			t.Fatal("it reports an event that has not happened")
		}
		polled += min(calls, 1)
	}
	if least := waits / (maxBackoff + 1); polled < least || polled > least+8 {
		t.Errorf("it polled in %d of %d waits", polled, waits)
	}
	for ready, _ := after(2); !s.Until(time.Hour, ready); {
	}
	s.Until(0, func() bool { return false })
	if ready, _ := after(2); !s.Until(time.Hour, ready) {
		t.Error("a single failure after a success makes it skip a wait")
	}
}

// TestEndsSlices: a busy goroutine yields before the runtime would preempt it, and one that is mostly idle never does.
func TestEndsSlices(t *testing.T) {
	for step, want := range map[time.Duration]int{preemptTime / 100: 20, preemptTime / 2: 1000, 2 * preemptTime: 0} {
		now, yields := time.Now(), 0
		s := Spinner{sliceBegan: now}
		for range 1000 {
			if now = now.Add(step); s.sliceEnds(now) {
				yields++
			}
		}
		if yields != want {
			t.Errorf("1,000 waits, %v apart: %d yields, want %d", step, yields, want)
		}
	}
}

func TestReadable(t *testing.T) {
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer r.Close()
	s := Spinner{load: func() bool { return true }}
	if s.Readable(int(r.Fd()), time.Microsecond) {
		t.Error("an empty pipe is readable")
	}
	if testkit.Must(t, w.Close()); !s.Readable(int(r.Fd()), time.Hour) {
		t.Error("the end of a pipe is not readable")
	}
}

func TestRunnable(t *testing.T) {
	for text, want := range map[string]int{"0.20 0.18 0.12 13/80 11206\n": 13, "": -1, "1 2 3": -1, "1 x/2": -1} {
		if n, ok := runnable([]byte(text)); ok != (want >= 0) || ok && n != want {
			t.Errorf("%q: %d, %v", text, n, ok)
		}
	}
	own, err := os.ReadFile("/proc/loadavg")
	if n, ok := runnable(own); err != nil || !ok || n < 1 {
		t.Errorf("%q: %d, %v, %v", own, n, ok, err)
	}
}
