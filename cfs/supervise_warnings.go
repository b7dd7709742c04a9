package cfs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"ssi/cfs/cfsd"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/keeper"
)

// unsavedKey is the registry key that describes this node's last failure to store its writes.
func (r *Root) unsavedKey() string { return fmt.Sprintf("/cfs-unsaved/%d", r.Cluster.Self()) }

// publishUnsaved moves the records of such failures to the registry, where they survive the reboot of a diskless node.
// After an error the records stay for the next call.
func (r *Root) publishUnsaved(ctx context.Context) {
	records, _ := filepath.Glob(filepath.Join(r.StateDir, cfsd.UnsavedPrefix+"*")) // the pattern is valid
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
	if len(records) > 0 && r.Cluster.Serving().Load().OK &&
		r.write(ctx, registry.PutOp(r.unsavedKey(), all, 0)) == nil {
		for _, path := range records {
			_ = os.Remove(path) // or it is published again
		}
	}
}

// warning returns what an operator should know although CFS works now.
func (r *Root) warning() api.PartInfo {
	if e, err := r.Cluster.Registry().Stale().Get(r.unsavedKey()); err == nil {
		return api.PartInfo{Wrong: string(e.Value),
			Todo: "check the files that it wrote last, then run `clreg del " + r.unsavedKey() + "`"}
	}
	if err := r.protect(); err != nil {
		return api.PartInfo{Wrong: err.Error(), Todo: "end it, or start it again from a new login"}
	}
	if clash := deviceClash(r.Role.Plan().Mounts); clash.Wrong != "" && keeper.OnMachine() {
		return clash
	}
	if err := keeper.CheckDeviceNumbers(); err != nil {
		return api.PartInfo{Wrong: err.Error(), Todo: "restart this machine; until then its processes cannot migrate"}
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
