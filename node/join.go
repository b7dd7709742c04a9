package node

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/applet"
	"ssi/cluster"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/netboot/machine"
	"ssi/node/host"
	"ssi/vproc"
)

// deniedPause is how long a machine that the cluster refuses waits before it asks
// again.
const deniedPause = time.Minute

// admit waits until this machine is a node: until the files are there, or the
// cluster that the join file names took it in.
func (n *role) admit(ctx context.Context) error {
	_, err := cluster.ReadIdentity(n.cfg.StateDir)
	if err == nil || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	wait, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		n.explain(wait, errors.New("this machine is not a node of a cluster yet: "+
			"create one with `ssi cluster init`, or join one with `ssi cluster join`"))
	})
	if url := host.BootedFrom(host.KernelParams()); url != "" && n.machine != nil {
		return n.askAdmission(ctx, url)
	}
	if _, err := os.Stat(n.cfg.JoinFile); errors.Is(err, fs.ErrNotExist) { // it may never be a node
		n.letIn()
		n.machine.Settled()
	}
	var next time.Time // of the next try to join
	for joinWait := joinPause; ; {
		j, err := config.ReadJoin(n.cfg.JoinFile)
		switch {
		case err == nil && !time.Now().Before(next):
			if err := n.join(ctx, j); err != nil {
				n.log.Warn("join", "err", err, "again_in", joinWait)
			}
			next = time.Now().Add(joinWait)
			joinWait = min(joinWait*3/2, maxJoinPause)
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		}
		_, err = cluster.ReadIdentity(n.cfg.StateDir)
		if err == nil || !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(vproc.IdentityPoll):
		}
	}
}

// askAdmission joins the cluster that booted this machine, as long as that takes.
// A credential that was not used in time is replaced by the cluster.
func (n *role) askAdmission(ctx context.Context, url string) error {
	mac, err := n.bootMAC(ctx, url)
	if errors.Is(err, machine.ErrBootAgain) {
		return n.bootAgain(ctx, err)
	}
	if err != nil {
		return err
	}
	n.reports = newReporter(n.log, url, mac)
	say := func(text string) {
		n.log.Info("admission", "by", url, "machine", mac, "what", text)
		n.reports.say("admission", text)
	}
	for pause := joinPause; ; pause = min(pause*3/2, maxJoinPause) {
		host.SetClock(ctx, n.cfg, n.log, url) // certificates have dates; it is done once
		text, err := machine.Join(ctx, filepath.Join(keeper.RunDir, "admission"), url, mac, say)
		if err == nil {
			var j config.Join
			if j, err = config.ParseJoin(url, string(text)); err == nil {
				err = n.joinWith(ctx, j)
			}
		}
		switch {
		case err == nil:
			n.takeName()
			n.reports.say("joined", "it has its certificate")
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, machine.ErrBootAgain):
			return n.bootAgain(ctx, err)
		case errors.Is(err, machine.ErrDenied):
			pause = max(pause, deniedPause)
		}
		if now, notFound := machine.Find(ctx, mac); notFound == nil && now != url { // init has moved
			url = now
		}
		n.log.Warn("this machine is not a node yet", "op", "admission", "by", url, "err", err, "again_in", pause)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

// bootAgain starts this machine anew, because of why.
func (n *role) bootAgain(ctx context.Context, why error) error {
	n.log.Warn("rebooting this machine", "op", "admission", "err", why)
	if err := n.keep.Shutdown(keeper.Reboot); err != nil {
		return err
	}
	<-ctx.Done() // PID 1 ends this process first
	return context.Cause(ctx)
}

// takeName gives a machine that was booted without a host name that of its node.
func (n *role) takeName() {
	if host, err := os.Hostname(); err == nil && host != "" && host != "(none)" && host != "localhost" {
		return
	}
	name, err := host.NodeName(n.cfg)
	if err == nil {
		err = unix.Sethostname([]byte(name))
	}
	if err != nil {
		n.log.Warn("cannot set the host name", "op", "admission", "err", err)
	}
}

// join uses up the join file.
func (n *role) join(ctx context.Context, j config.Join) error {
	if err := n.joinWith(ctx, j); err != nil {
		return err
	}
	return os.Remove(n.cfg.JoinFile)
}

func (n *role) joinWith(ctx context.Context, j config.Join) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	ident, err := join(ctx, n.cfg, applet.JoinOptions{Token: j.Token, Addrs: j.Addrs}, n.version)
	if err != nil {
		return err
	}
	n.log.Info("joined", "cluster", ident.Name, "node", ident.Node)
	return nil
}

// bootMAC is the interface that this machine booted from: as the boot loader told,
// or the one whose boot the cluster at url saw; that is then the interconnect.
func (n *role) bootMAC(ctx context.Context, url string) (string, error) {
	for _, i := range n.cfg.Interfaces {
		if i.MAC != "" {
			return i.MAC, nil
		}
	}
	mac, err := machine.Which(ctx, url, func(text string) {
		n.log.Warn("looking for the interface that this machine booted from", "op", "admission",
			"by", url, "why", text)
	})
	if err == nil {
		n.cfg.Interfaces = append(n.cfg.Interfaces, config.Interface{MAC: mac, Role: config.RoleInterconnect})
	}
	return mac, err
}
