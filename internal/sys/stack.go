package sys

// GrowStack makes the stack of a new goroutine 16 KiB large. That is cheap while the stack has few frames. Later, the
// runtime would double it several times, and adjust all frames each time.
//
//go:noinline
func GrowStack() {
	var frame [10 << 10]byte
	use(&frame[0])
}

//go:noinline
func use(*byte) {}
