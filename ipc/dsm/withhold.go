package dsm

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"ssi/vproc/inject"
)

// Withhold makes other nodes fail to join the objects for which f reports true, as if they did not exist. f is called
// with Service.mu held. Withhold is called once, before Run.
func (s *Service) Withhold(f func(name string) bool) { s.withheld = f }

// AwaitCalls returns when the calls that Pass has continued for the object have ended, so that Users is complete. A
// thread stops only after its call.
func (o *Object) AwaitCalls(ctx context.Context) error {
	o.s.mu.Lock()
	late := maps.Clone(o.s.passed)
	o.s.unlock()
	for tid, p := range late {
		if p.name != o.Key.Name || stateOf(tid) != 'R' && stateOf(tid) != 'D' {
			continue
		}
		pid := processOf(tid)
		err := o.s.stop(ctx, pid, func() bool { return pid != 0 && tracerOf(pid) == 0 }, nil,
			func(*inject.Process) error { return nil })
		if errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return fmt.Errorf("process %d may be mapping it: %w", pid, errors.Join(err, ctx.Err()))
		}
	}
	return nil
}

// EndLeases gives up the references that migrations hold. Those of a killed rexecd would otherwise last for moveTime.
func (o *Object) EndLeases() {
	o.s.mu.Lock()
	defer o.s.unlock()
	for token, l := range o.s.leases {
		if l.o == o {
			o.s.endLease(token)
		}
	}
}
