package netboot

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"ssi/internal/config"
	"ssi/internal/retry"
	"ssi/netboot/httpboot"
	"ssi/netboot/initramfs"
	"ssi/netboot/loader"
)

const (
	offerTime   = 10 * time.Minute // for the leader to fetch new boot files
	refreshTime = 30 * time.Minute // for all of Refresh
	refreshPoll = time.Second
)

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
	if err := s.offer(ctx, false); err != nil && ctx.Err() == nil {
		s.log.Warn("machines will boot the previous kernel until this node becomes the leader",
			"op", "netboot", "err", err)
	}
}

// endOffer waits until Offer uses neither the files nor the port.
func (s *Service) endOffer() {
	s.following.Load().end()
	s.offering.Lock()
	defer s.offering.Unlock()
}

// span is a time in which this node is not the leader.
type span struct {
	ctx context.Context
	end context.CancelFunc
}

// follow begins a span.
func (s *Service) follow() context.Context {
	ctx, end := context.WithCancel(context.Background())
	s.following.Store(&span{ctx, end})
	return ctx
}

// Refresh rebuilds this node's boot files if what they are made of has changed, and waits until the leader serves
// them. It returns the release of their kernel, or "" if this node builds none.
func (s *Service) Refresh(ctx context.Context) (release string, err error) {
	if !s.Settings.Enable || !s.stock.installed(s.Settings) {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, refreshTime)
	defer cancel()
	for range 2 { // the first may join a build that began before the change
		s.builds.forget()
		if err := s.builds.ask(ctx, ""); err != nil {
			return "", err
		}
	}
	t := s.newTerm(s.Settings, netip.Prefix{})
	if t.entries, err = s.stock.collect(); err != nil {
		return "", err
	}
	k, err := initramfs.KernelImage(s.stock.path(kernelName))
	if err != nil {
		return "", err
	}
	t.release = k.Version
	t.addPrevious(true)
	for range retry.Until(ctx, refreshPoll, refreshPoll) {
		shared, _, err := readShared(s.Registry.Stale())
		if following := s.following.Load().ctx; following.Err() == nil {
			if err := s.offerDuring(ctx, following); following.Err() == nil {
				return t.release, err
			}
		} else if serving := s.serving.Load(); serving != nil && err == nil && t.listedIn(shared) {
			return t.release, nil
		} else if serving != nil {
			serving.restart(errOffered)
		}
	}
	return "", fmt.Errorf("the new boot files are not served: %w", context.Cause(ctx))
}

// offerDuring offers the files to the leader, unless it builds its own.
func (s *Service) offerDuring(ctx, following context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(following, cancel)()
	s.offering.Lock()
	defer s.offering.Unlock()
	if err := following.Err(); err != nil {
		return err
	}
	return s.offer(ctx, true)
}

// offer publishes this node's files and serves them until the leader has them. With anyBuild, another node's files
// for the same kernel may replace the offer.
func (s *Service) offer(ctx context.Context, anyBuild bool) error {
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
	if shared, _, _ := readShared(s.Registry.Stale()); anyBuild && shared != nil && shared.Builds &&
		shared.Server != t.server.String() {
		return nil
	}
	s.free()
	l, err := httpboot.Listen(t.server)
	if err != nil {
		return err
	}
	h := httpboot.New(l, httpboot.Config{Files: s.shelf, Trouble: s.log})
	defer func() { _ = h.Close() }()
	if err := t.publish(ctx); err != nil {
		return err
	}
	for published := false; ctx.Err() == nil; {
		taken, revision := t.taken()
		if shared, _, _ := readShared(s.Registry.Stale()); shared != nil && shared.Server == t.server.String() {
			published = true
		} else if shared != nil && published { // the leader may have its own loaders, or be of an older release
			taken = t.lists(shared, kernelName, initramfsName) || anyBuild && shared.Release == t.release
		}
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
	return err == nil && t.listedIn(shared) && shared.Server != t.server.String(), view.Revision()
}

// listedIn reports whether the cluster has the kernels of this term, and the signed loaders.
func (t *term) listedIn(shared *Shared) bool {
	return t.lists(shared, append(imageNames(), loader.Shim, loader.GRUB)...)
}

// lists reports whether the cluster has this term's version of the named files.
func (t *term) lists(shared *Shared, names ...string) bool {
	return shared != nil && !slices.ContainsFunc(listFiles(t.entries), func(f File) bool {
		return slices.Contains(names, f.Name) && !slices.Contains(shared.Files, f)
	})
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
