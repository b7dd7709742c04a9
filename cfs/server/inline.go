package server

import (
	"sync"
	"sync/atomic"
	"time"

	"ssi/cfs/rpc"
)

const (
	// quickTime is the duration up to which a job costs little more than passing it to another goroutine.
	quickTime = 200 * time.Microsecond
	// maxStall is how long a job that was expected to be quick can delay the requests behind it.
	maxStall = 20 * time.Millisecond
)

// inlineJob lets the goroutine that reads a link run a job that is likely to be quick. If the job is slow after all,
// another goroutine continues to read.
type inlineJob struct {
	resume func()      // reads the link
	quick  atomic.Bool // the last job was
	next   func()      // the job to run; only the reading goroutine uses it

	mu        sync.Mutex
	overtaken *bool // set while a job runs
	watched   bool  // a timer will call overtake; it is not stopped after a job, because starting it wakes a thread
}

// backgroundUnlessQuick is like background, but runs do inline if the previous job was quick and no request
// other than an Fsync is waiting.
func (s *Server) backgroundUnlessQuick(l *link, r *rpc.Request, do func(*rpc.Reply) error) {
	timed := func(reply *rpc.Reply) error {
		began := time.Now()
		defer func() { l.inline.quick.Store(time.Since(began) < quickTime) }()
		return do(reply)
	}
	if l.More() && l.Preview().Op != rpc.Fsync || len(l.slots) > 0 || !l.inline.quick.Swap(false) {
		s.background(l, r, timed)
		return
	}
	l.inline.next = func() { s.runJob(l, r, timed) }
}

// runInline runs the job that the last request has left, if any. It returns false if another goroutine now reads.
func (l *link) runInline() bool {
	job := l.inline.next
	if job == nil {
		return true
	}
	l.inline.next = nil
	l.Expect() // programs that sync often make several calls in a row
	l.slots <- struct{}{}
	l.jobs.Add(1)
	defer l.jobs.Done()
	return l.inline.run(func() {
		defer func() { <-l.slots }()
		job()
	})
}

// run runs job, and returns false if resume was called meanwhile.
func (j *inlineJob) run(job func()) bool {
	overtaken := false
	j.mu.Lock()
	if j.overtaken = &overtaken; !j.watched {
		j.watched = true
		time.AfterFunc(maxStall, j.overtake)
	}
	j.mu.Unlock()
	job()
	j.mu.Lock()
	defer j.mu.Unlock()
	if !overtaken {
		j.overtaken = nil
	}
	return !overtaken
}

// overtake takes over the reading if a job is running.
func (j *inlineJob) overtake() {
	j.mu.Lock()
	overtaken := j.overtaken
	if j.overtaken, j.watched = nil, false; overtaken != nil {
		*overtaken = true
	}
	j.mu.Unlock()
	if overtaken != nil {
		j.resume()
	}
}
