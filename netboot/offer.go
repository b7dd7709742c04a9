package netboot

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"ssi/internal/config"
	"ssi/netboot/httpboot"
)

// offerTime is how long the init node may take to fetch new boot files.
const offerTime = 10 * time.Minute

// Offer gives the boot files of this node to the one that holds init, if that has others: the node whose root all
// share comes back with a new kernel, and init stays where it went meanwhile. It returns when that is done, this node
// holds init itself, or ctx ends.
func (s *Service) Offer(ctx context.Context) {
	s.offering.Lock()
	defer s.offering.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.neverInit, cancel)()
	if s.Calm != nil {
		s.Calm(ctx)
	}
	if ctx.Err() != nil || !s.Settings.Enable || !s.stock.installed(s.Settings) {
		return
	}
	if err := s.offer(ctx); err != nil && ctx.Err() == nil {
		s.log.Warn("machines will boot the previous kernel until this node becomes the leader",
			"op", "netboot", "err", err)
	}
}

// endOffer waits until Offer uses neither the files nor the port.
func (s *Service) endOffer() {
	s.gotInit()
	s.offering.Lock()
	defer s.offering.Unlock()
}

func (s *Service) offer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, offerTime)
	defer cancel()
	_, own, err := s.Address(s.Settings.Interface)
	if err != nil {
		return err
	}
	t := s.newTerm(s.Settings, own)
	if err := t.fill(ctx); err != nil {
		return err
	}
	if taken, _ := t.taken(); taken {
		return nil
	}
	l, err := httpboot.Listen(t.server)
	if err != nil {
		return err
	}
	h := httpboot.New(l, httpboot.Config{Files: s.shelf, Trouble: s.log})
	defer func() { _ = h.Close() }()
	if err := t.publish(ctx); err != nil {
		return err
	}
	for ctx.Err() == nil {
		taken, revision := t.taken()
		if taken {
			s.log.Info("the leader has the new boot files", "op", "netboot", "kernel", t.release)
			return nil
		}
		s.news(ctx, revision)
	}
	return fmt.Errorf("the leader did not fetch the boot files: %w", context.Cause(ctx))
}

// taken reports whether another node serves the kernel and the initramfs of this one, as of a revision.
func (t *term) taken() (ok bool, revision uint64) {
	view := t.Registry.Stale()
	shared, _, err := readShared(view)
	ok = err == nil && shared != nil && shared.Server != t.server.String() &&
		!slices.ContainsFunc(listFiles(t.entries), func(f File) bool {
			return (f.Name == kernelName || f.Name == initramfsName) && !slices.Contains(shared.Files, f)
		})
	return ok, view.Revision()
}

// errOffered ends a term that is to begin again with other files.
var errOffered = errors.New("another node has new boot files")

// awaitOffer returns errOffered when another node has published files after this term did, or nil when ctx ends.
func (t *term) awaitOffer(ctx context.Context) error {
	for own := false; ctx.Err() == nil; {
		view := t.Registry.Stale()
		if shared, _, err := readShared(view); err == nil && shared != nil {
			if own && shared.Server != t.server.String() {
				return errOffered
			}
			own = shared.Server == t.server.String()
		}
		t.news(ctx, view.Revision())
	}
	return nil
}

func (s *Service) newTerm(settings config.Netboot, own netip.Prefix) *term {
	return &term{Service: s, settings: settings, own: own, changed: make(chan error, 1),
		server: netip.AddrPortFrom(own.Addr(), uint16(settings.HTTPPort))}
}
