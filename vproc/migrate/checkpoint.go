package migrate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/vproc/adoption"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
)

// checkpointOrder asks rexecd to save or restart a job. The node daemon sends one byte with the descriptor of its
// client's connection, and then the order as JSON.
//
// For a restart, rexecd sends the job's IDs as JSON, first for adoption.Service.Claim and then for Announce. The node
// daemon answers each with an adoptionReply.
type checkpointOrder struct {
	Key []byte // see package checkpoint

	Save     *order // nil for a restart
	Kill     bool
	Replaces sys.FileID // see api.CheckpointJob

	Trusted bool          // see api.RestartJob
	Rights  *image.Rights // nil for root
}

// adoptionReply is the result of such a request.
type adoptionReply struct{ Failure []byte } // a protocol.KindError frame, or nil

// SaveJob serves the method api.ProcessCheckpoint.
func (co *Coordinator) SaveJob(ctx context.Context, call *api.Call, in api.CheckpointJob, key []byte) error {
	own, err := co.c.Own.Privileges()
	if err != nil {
		return err
	}
	m := &source{PID: in.PID, By: call.Peer}
	m.Filters = own.Filters + 1
	if err := co.findMounts(&m.order); err != nil {
		return err
	} else if err := m.checkSavable(); err != nil {
		return errno.New(errno.KindOf(err), "", 0, "%w", err)
	}
	if err := co.begin(group{m}); err != nil {
		return err
	}
	defer co.end(group{m})
	o := &checkpointOrder{Key: key, Save: &m.order, Kill: in.Kill,
		Replaces: sys.FileID{Device: in.ReplacedDevice, Inode: in.ReplacedInode}}
	return co.passClient(ctx, call, o, nil)
}

// RestartJob serves the method api.ProcessRestart. rights is nil for root.
func (co *Coordinator) RestartJob(ctx context.Context, call *api.Call, in api.RestartJob, key []byte,
	rights *image.Rights, homes *adoption.Service) error {
	caller := order{PID: id.PID(call.Peer.PID)}
	if err := co.findMounts(&caller); err != nil {
		return err
	}
	pidfd, err := call.PeerPidfd()
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	// The job gets the files of the process space, so the caller must have them too.
	if root, _ := os.Readlink(fmt.Sprintf("/proc/%d/root", caller.PID)); root != "/" ||
		mountNamespace(caller.PID) != caller.View || unix.PidfdSendSignal(pidfd, 0, nil, 0) != nil {
		return errno.New(errno.Permission, "", 0,
			"the caller has a chroot or a private mount namespace; restart the job from a login shell")
	}
	o := &checkpointOrder{Key: key, Trusted: in.Trusted && call.Peer.Root(), Rights: rights}
	return co.passClient(ctx, call, o, homes)
}

// passClient has rexecd serve the client, and waits until it has.
func (co *Coordinator) passClient(ctx context.Context, call *api.Call, o *checkpointOrder,
	homes *adoption.Service) error {
	if !co.c.Direct() {
		return errno.New(errno.Unavailable, "", co.c.Node, "rexecd is starting, or is still of an earlier release")
	}
	daemon, err := co.c.DialRexecd(protocol.ConnCheckpoint, 0)
	if err != nil {
		return errno.New(errno.Unavailable, "", co.c.Node, "rexecd is not responding: %w", err)
	}
	defer func() { _ = daemon.Close() }()
	defer context.AfterFunc(ctx, func() { _ = daemon.Close() })()
	client, err := call.Upgrade(struct{}{})
	if err != nil {
		return err
	}
	err = sys.Control(client.(syscall.Conn), func(fd int) error {
		_, _, err := daemon.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(fd), nil)
		return err
	})
	if err = cmp.Or(err, json.NewEncoder(daemon).Encode(o)); err != nil {
		return err
	}
	var ids []id.PID
	for requests, claimed := json.NewDecoder(daemon), false; homes != nil && requests.Decode(&ids) == nil; {
		var reply adoptionReply
		if claimed {
			homes.Announce(ctx, ids)
		} else if err := homes.Claim(ctx, ids); err != nil {
			reply.Failure = answerFor(nil, err)
		}
		claimed = true
		_ = json.NewEncoder(daemon).Encode(reply) // the client notices if rexecd has exited
	}
	_, _ = io.Copy(io.Discard, daemon)
	return nil
}

// serveCheckpoint performs the order of passClient.
func (eng *Engine) serveCheckpoint(daemon net.Conn) {
	defer func() { _ = daemon.Close() }()
	files, err := receiveFiles(daemon, 1)
	if err != nil {
		return
	}
	client, err := net.FileConn(files[0])
	if keeper.CloseAll(files); err != nil {
		return
	}
	defer func() { _ = client.Close() }()
	defer context.AfterFunc(eng.ctx, func() { _ = client.Close() })()
	var o checkpointOrder
	replies := json.NewDecoder(protocol.TimeoutConn{Conn: daemon})
	if err = replies.Decode(&o); err == nil && o.Save != nil {
		err = eng.saveJob(&o, client)
	} else if err == nil {
		err = eng.restartJob(&o, client, func(ids []id.PID) error { return askAdoption(daemon, replies, ids) })
	}
	if err != nil {
		_, _ = protocol.TimeoutConn{Conn: client}.Write(answerFor(nil, err)) // the client may have gone
	}
}

func askAdoption(daemon net.Conn, replies *json.Decoder, ids []id.PID) error {
	var reply adoptionReply
	if err := cmp.Or(json.NewEncoder(protocol.TimeoutConn{Conn: daemon}).Encode(ids),
		replies.Decode(&reply)); err != nil {
		return fmt.Errorf("the node daemon has not reserved the job's PIDs: %w", err)
	} else if len(reply.Failure) < protocol.HeadSize {
		return nil
	}
	f, err := protocol.DecodeFailure(reply.Failure[protocol.HeadSize:])
	if err != nil {
		return err
	}
	return f.Err
}

// receiveFiles reads one byte with n descriptors.
func receiveFiles(conn net.Conn, n int) ([]*os.File, error) {
	local, ok := conn.(*net.UnixConn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
	_, files, err := keeper.Receive(local, make([]byte, 1))
	if err == nil && len(files) != n {
		keeper.CloseAll(files)
		return nil, resume.ErrFrame
	}
	return files, err
}
