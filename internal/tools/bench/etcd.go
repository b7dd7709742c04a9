package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// etcd is a cluster of etcd with its default timings: a heartbeat of 100 ms, an
// election after 1 s. Its data is in memory, as that of the lab's nodes is; its
// members talk without TLS.
type etcd struct {
	members [nodes]*etcdMember
}

type etcdMember struct {
	i    int
	cmd  *exec.Cmd // nil when it does not run
	conn *grpc.ClientConn
}

const etcdTries = 20 * time.Second // for a cluster to have a leader

func etcdURL(i, port int) string { return fmt.Sprintf("http://127.0.0.1:%d", port+10*i) }

// startEtcd starts the members and waits until they have a leader.
func startEtcd(ctx context.Context) (_ *etcd, err error) {
	if _, err := exec.LookPath("etcd"); err != nil {
		return nil, errors.New("no etcd: apt-get install etcd-server")
	}
	if err := os.RemoveAll(etcdDir); err != nil {
		return nil, err
	}
	e := &etcd{}
	defer func() {
		if err != nil {
			e.close()
		}
	}()
	for i := range e.members {
		m := &etcdMember{i: i}
		e.members[i] = m
		addr := strings.TrimPrefix(etcdURL(i, 2379), "http://")
		if m.conn, err = grpc.NewClient("passthrough:///"+addr,
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second})); err != nil {
			return nil, err
		}
		if err := m.start(); err != nil {
			return nil, err
		}
	}
	return e, e.await(ctx)
}

// close ends all members; it may be called again.
func (e *etcd) close() {
	for _, m := range e.members {
		if m != nil {
			m.kill()
			_ = m.conn.Close() // nothing is called any more
		}
	}
}

func (m *etcdMember) start() error {
	var initial []string
	for i := range nodes {
		initial = append(initial, fmt.Sprintf("m%d=%s", i, etcdURL(i, 2380)))
	}
	cmd := exec.Command("etcd", "--name", "m"+strconv.Itoa(m.i), "--data-dir",
		filepath.Join(etcdDir, strconv.Itoa(m.i)), "--listen-client-urls", etcdURL(m.i, 2379),
		"--advertise-client-urls", etcdURL(m.i, 2379), "--listen-peer-urls", etcdURL(m.i, 2380),
		"--initial-advertise-peer-urls", etcdURL(m.i, 2380), "--initial-cluster", strings.Join(initial, ","),
		"--initial-cluster-state", "new", "--logger", "zap", "--log-level", "panic")
	cmd.Env = []string{"PATH=/usr/bin:/bin", "ETCD_UNSUPPORTED_ARCH=arm64"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	m.cmd = cmd
	return nil
}

// kill is kill -9, and waits.
func (m *etcdMember) kill() {
	if m.cmd != nil {
		_ = m.cmd.Process.Kill()
		_ = m.cmd.Wait() // it was killed
		m.cmd = nil
	}
}

// await waits until all members follow the same leader and take a write.
func (e *etcd) await(ctx context.Context) error {
	return await(ctx, etcdTries, "etcd is not ready", func(ctx context.Context) error {
		if _, err := e.leader(ctx); err != nil {
			return err
		}
		return put(ctx, e.members[0].conn, "ready", "")
	})
}

// leader is the member that all of them follow.
func (e *etcd) leader(ctx context.Context) (*etcdMember, error) {
	ids := map[uint64]*etcdMember{}
	leader := uint64(0)
	for i, m := range e.members {
		reply, err := m.status(ctx)
		if err != nil {
			return nil, err
		}
		ids[reply.GetHeader().GetMemberId()] = m
		if reply.GetLeader() == 0 || i > 0 && reply.GetLeader() != leader {
			return nil, errors.New("no common leader")
		}
		leader = reply.GetLeader()
	}
	if m := ids[leader]; m != nil {
		return m, nil
	}
	return nil, errors.New("the leader is no member")
}

func (m *etcdMember) status(ctx context.Context) (*etcdserverpb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return etcdserverpb.NewMaintenanceClient(m.conn).Status(ctx, &etcdserverpb.StatusRequest{})
}

// put writes a key.
func put(ctx context.Context, conn *grpc.ClientConn, key, value string) error {
	_, err := etcdserverpb.NewKVClient(conn).Put(ctx, &etcdserverpb.PutRequest{Key: []byte(key), Value: []byte(value)})
	return err
}
