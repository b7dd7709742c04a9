package applet_test

import (
	"sync/atomic"

	"ssi/internal/api"
)

// handleKernels has node 1 install a kernel, which takes it a while, and node 2 fail when it retries.
func (d *fakeDaemon) handleKernels() {
	var asked atomic.Int32
	var retried atomic.Bool
	handle(d, api.MethodKernelStatus, func(p api.KernelParams) (any, error) {
		s := api.KernelStatus{Running: "6.12.1", Next: "6.12.1", Diskless: p.Node != 1}
		if p.Retry {
			retried.Store(true)
		}
		if p.Node == 1 && (p.Update || asked.Load() > 0) {
			s.Busy = asked.Add(1) < 3
		}
		if asked.Load() >= 3 {
			s.Next = "6.12.2"
		}
		if p.Node == 1 && asked.Load() >= 3 {
			s.Fallback = "6.12.1"
		}
		if p.Node == 2 && retried.Load() {
			s.Error = "the disk is full"
		}
		return s, nil
	})
}
