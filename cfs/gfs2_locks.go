package cfs

import (
	"context"
	"errors"
	"os"
	"slices"

	"ssi/internal/api"
	"ssi/internal/retry"
)

// userStack is what OCFS2 calls the kernel's lock manager, whoever controls that.
const userStack = "pcmk"

// has reports whether one of these files is in the root of users.
func (r *Root) has(ctx context.Context, paths ...string) (found bool) {
	return r.View(ctx, func() error {
		found = slices.ContainsFunc(paths, func(path string) bool { _, err := os.Stat(path); return err == nil })
		return nil
	}) == nil && found
}

// ForeignLocks reports whether the operator has another program to control the kernel's lock manager.
func (r *Root) ForeignLocks(ctx context.Context) bool { return r.has(ctx, "/usr/sbin/dlm_controld") }

// OfferLocks loads the kernel's lock manager if the root has programs for it, which do not do that themselves. It
// leaves alone who has chosen sanlock or O2CB: lvmlockd and the tools of OCFS2 go by what they find running.
func (r *Root) OfferLocks(ctx context.Context) error {
	for range retry.Until(ctx, firstPause, 2*firstPause) {
		if _, rooted := Rooted(); rooted || !r.Memory {
			break
		}
	}
	switch {
	case ctx.Err() != nil,
		!r.has(ctx, "/usr/lib/x86_64-linux-gnu/libdlm.so.3", "/usr/lib/aarch64-linux-gnu/libdlm.so.3"),
		r.ForeignLocks(ctx), r.has(ctx, "/usr/sbin/sanlock", "/etc/ocfs2/cluster.conf"):
		return nil //nolint:nilerr // a node that ends has no use for it
	case r.has(ctx, "/sbin/mount.ocfs2"):
		return r.loadOCFS2(ctx)
	}
	return r.LoadAny(ctx, "dlm")
}

// LoadAny loads a module of this machine, or else of the shared root.
func (r *Root) LoadAny(ctx context.Context, module string) error {
	if state, _ := os.ReadFile("/sys/module/" + module + "/initstate"); string(state) == "live\n" {
		return nil
	}
	err := r.Load(module)
	if err != nil && r.Memory {
		return loadFar(ctx, module)
	}
	return err
}

// loadOCFS2 selects the stack, as mount.ocfs2 does, but neither mount(2) nor fsck.ocfs2. The tools read the version of
// the node manager with any stack.
func (r *Root) loadOCFS2(ctx context.Context) error {
	if err := errors.Join(r.LoadAny(ctx, "ocfs2_nodemanager"), r.LoadAny(ctx, "ocfs2_stack_user")); err != nil {
		return err
	}
	return os.WriteFile("/sys/fs/ocfs2/cluster_stack", []byte(userStack), 0)
}

// prepareLocks gets the lock manager ready for a mount of another node, if that needs it. The mount tells of faults.
func (r *Root) prepareLocks(ctx context.Context, m api.MountInfo) {
	if r.Locks != nil && (m.Kind == "gfs2" && r.LoadAny(ctx, "gfs2") == nil ||
		slices.Contains(m.Options, "cluster_stack="+userStack) && r.loadOCFS2(ctx) == nil) && !r.ForeignLocks(ctx) {
		ctx, cancel := context.WithTimeout(ctx, openTime)
		defer cancel()
		_ = r.Locks(ctx)
	}
}
