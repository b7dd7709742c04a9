package supervise

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/whole"
)

// publishedPrefix starts the name of a file that holds the time of the last published loss in a file system.
const publishedPrefix = cfsd.Dir + "/.published-"

// Warnings finds problems that need the operator's attention although CFS works.
type Warnings struct {
	Cluster *cluster.Cluster
	Catalog *catalog.Store
	Daemon  *cfsd.Control

	StateDir string

	Protect func() error // makes the disks read-only for processes that bypass CFS
}

// unsavedKey is the registry key that describes this node's last failure to store its writes.
func (w *Warnings) unsavedKey() string { return fmt.Sprintf("/cfs-unsaved/%d", w.Cluster.Self()) }

// lostKey is the registry key that describes the latest loss of acknowledged writes on this node or its disks.
func (w *Warnings) lostKey() string { return fmt.Sprintf("/cfs-lost/%d", w.Cluster.Self()) }

// publishUnsaved moves the records of unsaved writes to the registry, where they survive the reboot of a diskless
// node. After an error, the records remain for the next call.
func (w *Warnings) publishUnsaved(ctx context.Context) {
	records, _ := filepath.Glob(filepath.Join(w.StateDir, cfsd.UnsavedPrefix+"*")) // the pattern is valid
	var all []byte
	for i, path := range records {
		text, err := os.ReadFile(path)
		if err != nil {
			return
		}
		if i > 0 {
			all = append(all, "; "...)
		}
		all = append(all, text...)
	}
	if len(records) > 0 && w.Cluster.Serving().Load().OK &&
		w.Catalog.Write(ctx, registry.PutOp(w.unsavedKey(), all, 0)) == nil {
		for _, path := range records {
			_ = os.Remove(path) // on failure, the record is published again
		}
	}
}

// publishLosses copies new losses to the registry, where they stay until the operator removes them. After an error,
// the next call tries again.
func (w *Warnings) publishLosses(ctx context.Context, mounts []api.CFSMount) {
	for _, m := range mounts {
		if m.Loss.Time.IsZero() || !w.Cluster.Serving().Load().OK {
			continue
		}
		at := m.Loss.Time.UTC()
		mark, stamp := publishedPrefix+m.Name, at.Format(time.RFC3339Nano)
		if last, _ := os.ReadFile(mark); string(last) == stamp {
			continue
		}
		text := fmt.Appendf(nil, "node %d may have lost writes to %.100q and other files at %s (%s)",
			w.Cluster.Self(), filepath.Join(m.Dir, m.Loss.File), at.Format(time.RFC3339), m.Loss.Cause)
		if w.Catalog.Write(ctx, registry.PutOp(w.lostKey(), text, 0)) == nil {
			_ = whole.Write(mark, 0o600, []byte(stamp)) // otherwise it is published again
		}
	}
}

// first returns the most important warning, or the zero value.
func (w *Warnings) first() api.PartInfo {
	if err := w.Protect(); err != nil {
		return api.PartInfo{Wrong: err.Error(), Todo: "stop the process, or restart it from a new login"}
	}
	if clash := deviceClash(w.Daemon.Plan().Mounts); clash.Wrong != "" && keeper.OnMachine() {
		return clash
	}
	if err := keeper.CheckDeviceNumbers(); err != nil {
		return api.PartInfo{Wrong: err.Error(), Todo: "restart this machine; until then its processes cannot migrate"}
	}
	for _, key := range []string{w.unsavedKey(), w.lostKey()} { // last, because they stay until they are removed
		if e, err := w.Cluster.Registry().Stale().Get(key); err == nil {
			return api.PartInfo{Wrong: string(e.Value),
				Todo: "check the files that the node wrote last, then run `clreg del " + key + "`"}
		}
	}
	return api.PartInfo{}
}

// deviceClash reports two file systems that got the same device number before their servers knew of each other.
func deviceClash(mounts []cfsd.Mount) api.PartInfo {
	dirs := map[uint32]string{}
	for _, m := range mounts {
		if other, taken := dirs[m.Minor()]; taken && other != m.Dir {
			return api.PartInfo{Todo: "unmount both, and mount them again one after the other",
				Wrong: fmt.Sprintf("%s and %s need the same device number: st_dev differs by node", other, m.Dir)}
		}
		dirs[m.Minor()] = m.Dir
	}
	return api.PartInfo{}
}
