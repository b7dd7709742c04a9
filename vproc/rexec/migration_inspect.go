package rexec

import (
	"ssi/internal/sys"
	"ssi/vproc/image"
)

func (in *incoming) InspectSurrogate(f func()) error {
	if h := in.hostedCaller(); h != nil {
		return h.surrogate().Inspect(f)
	}
	return sys.OnThread(func() error {
		p, err := image.Seize(in.runner.ctx, int(in.p.pid), nil)
		if err != nil {
			return err
		}
		f()
		return p.Release()
	})
}
