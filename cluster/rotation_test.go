package cluster

import (
	"context"
	"crypto/x509"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/cluster/member"
	"ssi/cluster/pki"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// recorded waits until m has seen the certificates of the nodes.
func (m *machine) recorded(nodes ...id.Node) {
	m.t.Helper()
	await(m.t, "the certificates to be recorded", m.c.Revision(), func(uint64) bool {
		return !slices.ContainsFunc(nodes, func(n id.Node) bool { return recordedCertificate(m.c.hub.View(), n) == nil })
	})
}

func (m *machine) rotate() api.RotateCAReply {
	m.t.Helper()
	reply, err := m.c.RotateCA(m.ctx())
	testkit.Must(m.t, err)
	return reply
}

func TestRotateCA(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	all[1].recorded(1, 2, 3)
	stolen, err := all[0].c.caKey(all[0].ctx())
	testkit.Must(t, err)
	token, epoch := all[0].token(0, time.Hour), all[0].c.Members().Load().Epoch

	if reply := all[1].rotate(); !slices.Equal(reply.Renewed, []id.Node{1, 2, 3}) || len(reply.Down) > 0 {
		t.Errorf("got %+v", reply)
	}
	key, err := pki.NewKey()
	testkit.Must(t, err)
	forged, err := stolen.IssueMaterial(2, pki.RoleNode, key, time.Now())
	testkit.Must(t, err)
	for _, m := range all {
		if _, _, err := m.c.credentials.VerifyPeer([]*x509.Certificate{forged.Cert}); err == nil {
			t.Errorf("node %d accepts a certificate of the old CA", m.c.Self())
		}
		stored, err := pki.Load(m.dir)
		if err != nil || stored.CA.Pin() == stolen.Pin() || m.c.Replaced() || m.c.Members().Load().Epoch != epoch {
			t.Errorf("node %d has not stored the new CA, or has left: %v", m.c.Self(), err)
		}
	}

	if _, err := admit(t, token, all[0].addr); err == nil || !strings.Contains(err.Error(), "rotated") {
		t.Errorf("join with an old token: %v", err)
	}
	// A client need not check the token's pin.
	if _, err := (&joinService{all[0].c}).Lookup(all[0].ctx(), hashOf(t, token)); !errno.Is(err, errno.Permission) {
		t.Errorf("lookup of an old token: %v", err)
	}
	joiner, err := admit(t, all[2].token(0, time.Hour), all[0].addr)
	testkit.Must(t, err)
	joiner.start()
	all[0].sees(4, member.Up)
}

func TestRotateCAWhileNodeIsDown(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	all[0].recorded(1, 2, 3)
	all[2].crash()
	all[0].sees(3, member.Down)
	for range 2 {
		if reply := all[0].rotate(); !slices.Equal(reply.Down, []id.Node{3}) {
			t.Errorf("got %+v", reply)
		}
	}
	all[2].start()
	all[0].sees(3, member.Up)
	ca := all[0].c.credentials.Material().CA
	down, err := all[0].c.awaitRenewals(all[0].ctx(), ca, []id.Node{3})
	if err != nil || len(down) > 0 || all[2].c.credentials.Material().CA.Pin() != ca.Pin() {
		t.Errorf("node 3 has not switched: %v, %v", down, err)
	}

	// A timeout must not count as a switch.
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	unknown, err := pki.NewCA("test", time.Now())
	testkit.Must(t, err)
	if _, err := all[0].c.awaitRenewals(expired, &unknown.CA, []id.Node{2}); !errno.Is(err, errno.Timeout) {
		t.Errorf("wait for a node that does not switch: %v", err)
	}
}

func TestRotateCAKeepsMembersIn(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	first := all[0]
	first.recorded(1, 2, 3)
	all[2].crash()
	first.sees(3, member.Down)
	_, err := first.c.Registry().Txn(first.ctx(), true, nil, registry.DeleteOp(keyCertificate(3))) // as with e6d5524d
	testkit.Must(t, err)
	if _, err := first.c.RotateCA(first.ctx()); err == nil || !strings.Contains(err.Error(), "ssi cluster revoke 3") {
		t.Fatalf("with a member whose certificate is unknown: %v", err)
	}

	_, err = admit(t, first.token(4, time.Hour), first.addr)
	testkit.Must(t, err)
	testkit.Must(t, first.c.Revoke(first.ctx(), 3, ""))
	if reply := first.rotate(); !slices.Equal(reply.Renewed, []id.Node{1, 2}) || !slices.Equal(reply.Excluded, []id.Node{4}) {
		t.Errorf("got %+v", reply)
	}
}
