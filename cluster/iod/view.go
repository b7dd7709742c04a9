package iod

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
)

// View is the membership at one epoch. All nodes that know an epoch agree on its members.
type View struct {
	Epoch   id.Epoch
	Own     id.Incarnation
	Members []Member // in ascending order, with this node
}

// Member is a node of a View.
type Member struct {
	Node        id.Node
	Incarnation id.Incarnation
}

// View returns the membership. It waits until the other members are known, and fails once this node has been without
// the cluster for fencedTime.
func (h *Host) View(ctx context.Context) (View, error) {
	for {
		h.mu.Lock()
		if !h.joining {
			defer h.mu.Unlock()
			v := View{Epoch: h.plan.Epoch, Own: h.plan.Life, Members: make([]Member, 0, len(h.lives))}
			for n, l := range h.lives {
				v.Members = append(v.Members, Member{n, l.id})
			}
			slices.SortFunc(v.Members, func(a, b Member) int { return int(a.Node) - int(b.Node) })
			return v, nil
		}
		changed, left := h.changed, fencedTime-time.Since(h.fenced)
		h.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(left):
			return View{}, errno.New(errno.Fenced, "", h.Self, "the node has not joined the cluster; see `ssi status`")
		case <-ctx.Done():
			return View{}, context.Cause(ctx)
		}
	}
}

// Current returns the Epoch and Own of the latest View, without waiting.
func (h *Host) Current() (id.Epoch, id.Incarnation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.plan.Epoch, h.plan.Life
}

// Each calls ask for the given nodes in parallel, and returns the answers by node. It omits the nodes whose error is
// ErrGone or ErrAbsent. ErrGone may also mean that this node was declared dead; see All.
func Each[T any](nodes []id.Node, ask func(id.Node) (T, error)) (map[id.Node]T, error) {
	values, errs := make([]T, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if i == len(nodes)-1 { // waking another goroutine takes as long as the call
			values[i], errs[i] = ask(n)
		} else {
			wg.Go(func() { values[i], errs[i] = ask(n) })
		}
	}
	wg.Wait()
	answers := map[id.Node]T{}
	for i, n := range nodes {
		if errs[i] == nil {
			answers[n] = values[i]
		} else if errors.Is(errs[i], ErrGone) || errors.Is(errs[i], ErrAbsent) {
			errs[i] = nil
		}
	}
	return answers, errors.Join(errs...)
}

// Among is like All, but asks only the given nodes.
func Among[T any](h *Host, nodes []id.Node, ask func(id.Node) (T, error)) (map[id.Node]T, error) {
	return askEach(h, func() []id.Node { return nodes }, ask)
}

func askEach[T any](h *Host, nodes func() []id.Node, ask func(id.Node) (T, error)) (map[id.Node]T, error) {
	incarnation := h.incarnation()
	if _, err := h.View(context.Background()); err != nil {
		return nil, err
	}
	answers, err := Each(nodes(), ask)
	if incarnation != 0 && incarnation != h.incarnation() { // ErrGone would not mean that the others have died
		return nil, errno.New(errno.Fenced, "", h.Self, "the node was declared dead during the request")
	}
	return answers, err
}
