package dsm

import (
	"time"

	"ssi/internal/expiry"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// leasePoll is the interval of checks while the membership lease has expired.
const leasePoll = 10 * time.Millisecond

// membership ties this node's copies of remote pages to its membership lease. After the lease, the cluster may declare
// the node dead, and other nodes then write these pages. Service.mu guards it.
type membership struct {
	until  time.Duration // the end of the lease, a sys.Boottime
	expiry *time.Timer   // fires then
	wake   *expiry.Alarm // gives this process the CPU then
	wakeAt time.Duration // 0 if wake is not set
}

func (m *membership) expired() bool { return sys.Boottime() >= m.until }

// setWake sets or clears the alarm.
func (m *membership) setWake(at time.Duration) {
	if at != m.wakeAt && m.wake.Set(at) == nil {
		m.wakeAt = at
	}
}

// renewMembership takes a new lease.
func (s *Service) renewMembership(until time.Duration) {
	s.mu.Lock()
	defer s.unlock()
	s.membership.until = until
	s.membership.expiry.Reset(until - sys.Boottime())
	for _, o := range s.objects {
		if o.member != nil && o.member.Count() > 0 {
			s.membership.setWake(until)
			return
		}
	}
	s.membership.setWake(0)
}

func (s *Service) runAlarm() {
	if err := s.membership.wake.Run(s.ctx); err != nil {
		s.h.Log.Info("watching the lease without real-time priority", "op", "dsm", "err", err)
	}
}

// watchMembership drops the copies of remote pages whenever the lease expires, until the service ends.
func (s *Service) watchMembership() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.membership.expiry.C:
		}
		s.mu.Lock()
		for _, o := range s.objects {
			if o.member != nil {
				o.member.Distrust()
			}
		}
		s.unlock()
	}
}

// awaitMembership delays messages, which may grant pages, while the lease has expired. It releases Service.mu
// meanwhile, and reports whether the link still lives.
func (l *link) awaitMembership() bool {
	for l.s.membership.expired() && l.ctx.Err() == nil {
		l.s.unlock()
		_ = retry.Pause(l.ctx, leasePoll) // the loop checks the context
		l.s.mu.Lock()
	}
	return l.ctx.Err() == nil
}
