package cluster

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"ssi/cluster/pki"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// The CA is replaced by one registry transaction, which each node applies when it sees it. Every node records its
// certificate in the registry, so that the transaction can renew the certificates of nodes that are down, and so that
// its author can tell when the others have switched. See decision 0084.

const opRotate = "rotate the CA"

// RotateCA replaces the CA and waits until all live nodes have stopped trusting the old one.
func (c *Cluster) RotateCA(ctx context.Context) (api.RotateCAReply, error) {
	view, err := c.renewedView(ctx)
	if err != nil {
		return api.RotateCAReply{}, err
	}
	old, err := c.caKeyIn(view)
	if err != nil {
		return api.RotateCAReply{}, err
	}
	certs, reply, err := c.certificatesToRenew(view)
	if err != nil {
		return reply, err
	}
	next, rotation, err := old.Rotate(c.credentials.Material().Rotation, certs, time.Now())
	if err != nil {
		return reply, err
	}
	key, err := next.MarshalKey()
	if err != nil {
		return reply, err
	}
	checks := []*registry.Compare{registry.Check(keyCAKey, modOf(view, keyCAKey))}
	for n := id.Node(1); n.Valid(); n++ { // a machine that joins now would get a certificate of the old CA
		checks = append(checks, registry.Check(keyNumber(n), modOf(view, keyNumber(n))))
	}
	_, err = c.Registry().Txn(ctx, true, checks,
		registry.PutOp(keyCAKey, key, 0), registry.PutOp(keyRotation, rotation.Marshal(), 0))
	if errno.Is(err, errno.Exists) {
		err = errno.New(errno.Unavailable, opRotate, 0,
			"a machine joined or the CA changed meanwhile; nothing was changed, so try again")
	}
	if err != nil {
		return reply, err
	}
	c.log.Info("CA rotated", "nodes", reply.Renewed)
	reply.Down, err = c.awaitRenewals(ctx, rotation.CA, reply.Renewed)
	return reply, err
}

// certificatesToRenew returns the certificates of all nodes that are not revoked. It fails if that of a member is
// unknown, because a rotation would lock that member out.
func (c *Cluster) certificatesToRenew(view registry.View) (certs []*x509.Certificate, r api.RotateCAReply, err error) {
	members := c.members.Load()
	for n := id.Node(1); n.Valid(); n++ {
		cert := recordedCertificate(view, n)
		switch node, revoked := members.Get(n), c.ShutOut(n); {
		case revoked && node.State.Alive():
			return nil, r, errno.New(errno.Unavailable, opRotate, 0,
				"node %d is revoked but not down yet, and would receive the new key; try again", n)
		case revoked:
		case cert != nil:
			certs, r.Renewed = append(certs, cert), append(r.Renewed, n)
		case node.Incarnation != 0:
			return nil, r, errno.New(errno.Invalid, opRotate, 0, "node %d has not recorded its certificate, "+
				"and would be locked out: start it with this version of ssi, or run `ssi cluster revoke %d`", n, n)
		case modOf(view, keyNumber(n)) != 0:
			r.Excluded = append(r.Excluded, n)
		}
	}
	return certs, r, nil
}

// recordedCertificate returns the certificate that a node has recorded since it last joined, or nil.
func recordedCertificate(view registry.View, n id.Node) *x509.Certificate {
	e, err := view.Get(keyCertificate(n))
	if err != nil || e.Mod < modOf(view, keyNumber(n)) {
		return nil
	}
	cert, err := x509.ParseCertificate(e.Value)
	if err != nil {
		return nil
	}
	return cert
}

// awaitRenewals waits until each of the nodes has a certificate of ca or is down, and returns those that are down.
func (c *Cluster) awaitRenewals(ctx context.Context, ca *pki.CA, nodes []id.Node) ([]id.Node, error) {
	for {
		_, written := c.revision.Get()
		members, changed := c.members.Get()
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(n id.Node) bool {
			cert := recordedCertificate(c.hub.View(), n)
			return cert != nil && cert.CheckSignatureFrom(ca.Cert) == nil
		})
		live := slices.IndexFunc(nodes, func(n id.Node) bool { return members.Get(n).State.Alive() })
		if live < 0 {
			return nodes, nil
		}
		select {
		case <-written:
		case <-changed:
		case <-ctx.Done():
			return nil, errno.New(errno.Timeout, opRotate, 0,
				"the CA was replaced, but node %d still trusts the old one; see that node's log", nodes[live])
		}
	}
}

// followRotations keeps this node's certificate, and its record in the registry, up to date until ctx ends.
func (c *Cluster) followRotations(ctx context.Context) {
	follow(ctx, c.log, "renew the certificate", c.revision, func(uint64) error {
		if _, err := c.serving.Wait(ctx, func(s Serving) bool { return s.OK }); err != nil {
			return err
		}
		view := c.hub.View() // current, because the node serves
		if err := c.renew(view); err != nil {
			return err
		}
		cert, key := c.credentials.Material().Cert.Raw, keyCertificate(c.self)
		number := modOf(view, keyNumber(c.self))
		if e, err := view.Get(key); number == 0 || err == nil && e.Mod > number && bytes.Equal(e.Value, cert) {
			return nil // without a number, the cluster is still being created
		}
		_, err := c.Registry().Put(ctx, true, key, cert, 0)
		return err
	})
}

// renewedView returns the current registry, after this node has switched to the CA in it.
func (c *Cluster) renewedView(ctx context.Context) (registry.View, error) {
	view, err := c.Registry().View(ctx)
	if err != nil {
		return view, err
	}
	return view, c.renew(view)
}

// renew switches to the CA of view, which must not be from the replay of the log.
func (c *Cluster) renew(view registry.View) error {
	e, err := view.Get(keyRotation)
	if err != nil {
		return nil //nolint:nilerr // the cluster has its first CA
	}
	c.renewing.Lock()
	defer c.renewing.Unlock()
	if e.Mod <= c.rotation.Load() {
		return nil
	}
	rotation, err := pki.ParseRotation(e.Value)
	if err != nil {
		return fmt.Errorf("registry key %s is damaged: %w", keyRotation, err)
	}
	m, err := c.credentials.Material().Renew(rotation)
	if err != nil {
		return fmt.Errorf("switch to the new CA: %w; join again: ssi cluster join --force", err)
	}
	if err := c.saveRenewed(m); err != nil { // first, because the other daemons read the files
		return fmt.Errorf("switch to the new CA: %w", err)
	}
	c.credentials.Set(m)
	c.rotation.set(e.Mod)
	c.transport.Recheck()
	return nil
}

// saveRenewed stores m, unless `ssi cluster join --force` has replaced the files of this node.
func (c *Cluster) saveRenewed(m pki.Material) error {
	unlock, err := lockState(c.cfg.Dir)
	if err != nil {
		return err
	}
	defer unlock()
	stored, err := pki.Load(c.cfg.Dir)
	if err != nil {
		return err
	}
	if !stored.SameKey(m) {
		return fmt.Errorf("%s has the key of another node", c.cfg.Dir)
	}
	return m.SaveRenewed(c.cfg.Dir)
}

// Rotation publishes the registry revision of the last CA rotation that this daemon has stored on the disk, or 0.
func (c *Cluster) Rotation() *Published[uint64] { return c.rotation }

// modOf returns the revision of a key's last change, or 0 if the key does not exist.
func modOf(view registry.View, key string) uint64 {
	if e, err := view.Get(key); err == nil {
		return e.Mod
	}
	return 0
}
