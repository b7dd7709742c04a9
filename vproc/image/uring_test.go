package image

import (
	"testing"

	"ssi/internal/inspect"
	"ssi/internal/testkit"
)

func TestUring(t *testing.T) { checkUrings(t, compile(t, "uring")) }

// TestMachineUring runs on the oldest supported kernel, whose structures differ.
func TestMachineUring(t *testing.T) {
	if runInMachine(t, "uring") {
		checkUrings(t, "/bin/uring")
	}
}

func checkUrings(t *testing.T, program string) {
	testkit.NeedRoot(t, "it loads BPF programs")
	inspector, err := inspect.Load()
	testkit.Must(t, err)
	defer inspector.Close()
	for state, refusal := range map[string]string{
		"idle": "",

		"poll":                               "1 io_uring requests in flight",
		"timeout behind an extra completion": "1 io_uring requests in flight",
		"extra completion":                   "one completion for each request",
		"provided buffers":                   "provided buffers",
		"polling thread":                     "the flags 0x2",
		"one thread":                         "the flags 0x1000",
		"buffers":                            "registered files or buffers",
		"files":                              "registered files or buffers",
		"eventfd":                            "registered an eventfd",
		"personality":                        "registered a personality",
		"busy polling":                       "registered busy polling",
		"clock":                              "registered a clock",
		"restrictions":                       "registered restrictions",
		"registered descriptor":              "registered an io_uring descriptor",
		"closed descriptor":                  "no descriptor for the ring",
		"limited address space":              "ulimit -v",
		"shared descriptor":                  "shares the ring",
		"shared mapping":                     "has mapped the ring",
	} {
		t.Run(state, func(t *testing.T) {
			s := startSubject(t, program, state)
			s.inspector = inspector
			if refusal != "" {
				_, err := s.save()
				wantRefusal(t, err, refusal)
			} else if first, second := s.move(nil), s.move(nil); min(first, second) < 5 {
				t.Errorf("the images have the versions %d and %d, which earlier releases accept", first, second)
			}
			s.do("use")
		})
	}
}
