package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/iscsi"
	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// settingsFile has the settings of open-iscsi for the root's sessions, such as the CHAP secrets.
	settingsFile = "/etc/ssi/iscsid.conf"
	// keySettings is the copy of settingsFile in the registry, which is shown to nobody.
	keySettings = "/sys/secret/iscsi"
)

// rootLogin keeps a server of the root logged in to the iSCSI target of the root's table.
type rootLogin struct {
	cluster  *cluster.Cluster
	catalog  *catalog.Store
	problems *problems
	log      *slog.Logger
	load     func(module string) error
}

// loginOf returns the sessions that a table asks of node n, without the settings. Target is "" if there are none.
func loginOf(table api.Storage, n id.Node) (l iscsi.Login) {
	i := slices.Index(table.Servers, n)
	if table.Target == "" || i < 0 || i >= len(table.Initiators) {
		return l
	}
	l.Initiator, l.Target = table.Initiators[i], table.Target
	for _, text := range table.Portals {
		if portal, err := config.ParsePortal(text); err == nil { // the node that has published it has checked it
			l.Portals = append(l.Portals, portal)
		}
	}
	return l
}

// wanted returns the sessions that the registry asks of this node.
func (rl *rootLogin) wanted() iscsi.Login {
	view := rl.cluster.Registry().Stale()
	l := loginOf(catalog.ReadTable(view, "/"), rl.cluster.Self())
	if e, err := view.Get(keySettings); err == nil && l.Target != "" {
		l.Settings = string(e.Value)
	}
	return l
}

// publishSettings copies settingsFile to the registry, if this node has published a root on iSCSI. Without the file,
// it keeps the settings that another node has published.
func (rl *rootLogin) publishSettings(ctx context.Context) error {
	root, _ := catalog.ReadRoot(rl.cluster.Registry().Stale()) // the importer reports errors
	if root.Node != rl.cluster.Self() || catalog.RootTable(root.Storage).Target == "" {
		return nil
	}
	text, err := readSettings(settingsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("read the iSCSI settings: %w", err)
	}
	if e, err := rl.cluster.Registry().Stale().Get(keySettings); err == nil && slices.Equal(e.Value, text) {
		return nil
	}
	if err := rl.catalog.Write(ctx, registry.PutOp(keySettings, text, 0)); err != nil {
		return err
	}
	return rl.catalog.CatchUp(ctx)
}

func readSettings(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, fmt.Errorf("other users have access to %s; run `chmod 600 %[1]s`", path)
	}
	return whole.Read(path, iscsi.MaxSettings)
}

// declare writes api.InitiatorFile if this node logs in.
func (rl *rootLogin) declare() error {
	if l := rl.wanted(); l.Target != "" {
		return whole.Write(api.InitiatorFile, 0o600, iscsi.NameFile(l.Initiator))
	}
	return nil
}

// run follows the registry until ctx ends. Sessions that it no longer asks for are recovered until the next boot,
// because the disk may be in use.
func (rl *rootLogin) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var current iscsi.Login
	stop := func() {}
	rl.catalog.Watch(ctx, pollInterval, func(context.Context) error {
		rl.problems.set("iscsi settings", rl.publishSettings(ctx), "ssi retries automatically")
		l := rl.wanted()
		if l.Target == "" || reflect.DeepEqual(l, current) {
			return nil
		}
		stop()
		wg.Wait()
		life, cancel := context.WithCancel(ctx)
		current, stop = l, cancel
		wg.Go(func() { rl.keep(life, l) })
		return nil
	})
}

// keep restarts iscsid until ctx ends. It does not at shutdown, where a new iscsid would interrupt the sessions during
// the handover.
func (rl *rootLogin) keep(ctx context.Context, l iscsi.Login) {
	report := func(err error) {
		rl.problems.set("iscsi", err, "check the network, the target's access list and "+settingsFile)
	}
	for range retry.Until(ctx, time.Second, retryDelay) {
		err := rl.declare()
		for _, module := range iscsi.Modules() {
			err = cmp.Or(err, rl.load(module))
		}
		if err == nil {
			err = l.Run(ctx, rl.log, report)
		}
		if ctx.Err() != nil || supervise.ShuttingDown() {
			return
		}
		rl.problems.set("iscsi", fmt.Errorf("log in to %s: %w", l.Target, err), "ssi retries automatically")
	}
}

// awaitPath returns a working path to the logical unit of a table.
func awaitPath(ctx context.Context, table api.Storage) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	for range retry.Until(ctx, pollInterval/20, pollInterval) {
		_, device := iscsi.Paths(iscsi.Sysfs, table.Target, table.LUN)
		if _, err := os.Stat(device); err == nil {
			return device, nil
		}
	}
	return "", fmt.Errorf("this node does not see LUN %d of %s", table.LUN, table.Target)
}

// onePath removes from devices all paths to the logical unit of a table, except the first that works. When that one
// fails, the server loses the disk, and mounts it again by another.
func onePath(devices []string, sysfs string, table api.Storage) []string {
	if table.Target == "" {
		return devices
	}
	paths, working := iscsi.Paths(sysfs, table.Target, table.LUN)
	return slices.DeleteFunc(devices, func(d string) bool { return d != working && slices.Contains(paths, d) })
}
