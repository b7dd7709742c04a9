package fifo

import "testing"

// A forgotten opener would block in the kernel forever.
func TestStallDoesNotEndOpen(t *testing.T) {
	o := opener{Ticks: 5}
	for _, used := range []int{5, 7, 40, 40, 41} {
		if o.computes(used) {
			t.Fatalf("the thread counts as computing at %d ticks", used)
		}
	}
	if !o.computes(42) {
		t.Error("a thread that keeps computing counts as opening")
	}
}
