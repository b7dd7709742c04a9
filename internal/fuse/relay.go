package fuse

import "sync"

// readerRelay passes the reading of requests from one goroutine to the next. It keeps one idle goroutine, because a
// new one would grow its stack again for each request that is detached.
type readerRelay struct {
	read func()        // returns after it has called next or closed turn
	turn chan struct{} // wakes the idle goroutine
	idle sync.Mutex    // held by the idle goroutine
	wg   sync.WaitGroup
}

// next calls read on another goroutine.
func (r *readerRelay) next() {
	select {
	case r.turn <- struct{}{}:
	default:
		r.wg.Go(r.run)
	}
}

func (r *readerRelay) run() {
	for open := true; open; {
		if r.read(); !r.idle.TryLock() {
			return
		}
		_, open = <-r.turn
		r.idle.Unlock()
	}
}
