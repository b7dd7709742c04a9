package cfs

import (
	"context"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cfs/storage"
	"ssi/internal/api"
)

// components holds the long-lived objects behind a Root. Each gets only the dependencies that it uses.
type components struct {
	status      *reporter
	publisher   *publisher
	catalog     *catalog.Store
	network     *kernelnet.Network
	supervisor  *supervise.Supervisor
	flusher     *supervise.Flusher
	storage     *storage.Manager
	users       *mounts.Namespace
	fstab       *mounts.Fstab
	modules     *mounts.Modules
	lockManager *mounts.LockManager
	mounter     *mounts.Mounter
	enforcer    *mounts.Enforcer
	unmounter   *mounts.Unmounter
}

// wire creates the components, each after its dependencies.
func (r *Root) wire() {
	r.status = &reporter{log: r.Log, configErr: r.Refused}
	r.catalog = &catalog.Store{Cluster: r.Cluster}
	r.network = &kernelnet.Network{Cluster: r.Cluster, Log: r.Log, Load: r.Load}
	r.users = &mounts.Namespace{Do: r.View}
	r.publisher = &publisher{
		cluster: r.Cluster, catalog: r.catalog, daemon: r.Role, network: r.network, status: r.status,
		tables: r.Storage, localFiles: r.LocalFiles, tunnel: r.Tunnel, services: r.Services,
	}

	warnings := &supervise.Warnings{
		Cluster: r.Cluster, Catalog: r.catalog, Daemon: r.Role, StateDir: r.StateDir, Protect: r.protect,
	}
	r.supervisor = supervise.New(supervise.Config{
		Cluster: r.Cluster, Daemon: r.Role, Warnings: warnings, Log: r.Log, Load: r.Load,
	})
	r.flusher = &supervise.Flusher{Cluster: r.Cluster, Daemon: r.Role, Log: r.Log}

	report := func(activity string) { r.status.set(activity, nil, "") }
	r.storage = storage.New(storage.Config{
		Cluster: r.Cluster, Catalog: r.catalog, Daemon: r.Role, Network: r.network, Users: r.users, Log: r.Log,
		StateDir: r.StateDir, Tables: r.Storage, LocalFiles: r.LocalFiles, Container: r.Container, Load: r.Load,
		Settle: r.settle, Report: report, Progress: r.status.progress, KernelAddress: r.KernelAddress,
		InRoot: r.HookInRoot,
	})

	r.fstab = &mounts.Fstab{Cluster: r.Cluster, Users: r.users}
	r.modules = &mounts.Modules{Users: r.users, Memory: r.Memory, Container: r.Container, Load: r.Load}
	r.lockManager = &mounts.LockManager{Users: r.users, Modules: r.modules, Memory: r.Memory}
	guards := &mounts.Guards{Daemon: r.Role, Users: r.users, Log: r.Log, Load: r.modules.LoadAny}
	r.mounter = &mounts.Mounter{
		Cluster: r.Cluster, Daemon: r.Role, Supervisor: r.supervisor, Users: r.users, StateDir: r.StateDir,
		Guards: guards, Unreserve: r.storage.Unreserve,
	}
	nfs := &mounts.NFSDisks{
		Cluster: r.Cluster, Network: r.network, Users: r.users, Log: r.Log, StateDir: r.StateDir, Memory: r.Memory,
	}
	// r.Locks is read at each call, because it may be set after New.
	prepareLocks := func(ctx context.Context, m api.MountInfo) { r.lockManager.Prepare(ctx, m, r.Locks) }
	r.enforcer = mounts.NewEnforcer(mounts.EnforcerConfig{
		Cluster: r.Cluster, Catalog: r.catalog, Daemon: r.Role, Supervisor: r.supervisor, Network: r.network,
		Users: r.users, Fstab: r.fstab, Mounter: r.mounter, Guards: guards, NFS: nfs, Log: r.Log, Tables: r.Storage,
		Memory: r.Memory, PrepareLocks: prepareLocks,
	})
	r.unmounter = &mounts.Unmounter{
		Cluster: r.Cluster, Daemon: r.Role, Flusher: r.flusher, Users: r.users, Guards: guards, Log: r.Log,
		Hurry: r.enforcer.Hurry,
	}
}

func (r *Root) newNFSExporter(entered func()) *nfsExporter {
	return &nfsExporter{
		cluster: r.Cluster, network: r.network, users: r.users, fstab: r.fstab, publisher: r.publisher,
		status: r.status, log: r.Log, stateDir: r.StateDir, localFiles: r.LocalFiles, tunnel: r.Tunnel,
		services: r.Services, load: r.Load, entered: entered,
	}
}

func (r *Root) newCFSExporter(entered func()) *cfsExporter {
	return &cfsExporter{
		cluster: r.Cluster, users: r.users, fstab: r.fstab, mounter: r.mounter, publisher: r.publisher,
		status: r.status, stateDir: r.StateDir, localFiles: r.LocalFiles, tunnel: r.Tunnel, services: r.Services,
		restartSpawn: r.Renew, protect: r.protect, settle: r.settle, entered: entered,
	}
}

func (r *Root) newImporter(entered func()) *importer {
	return &importer{
		cluster: r.Cluster, supervisor: r.supervisor, network: r.network, users: r.users, mounter: r.mounter,
		modules: r.modules, status: r.status, log: r.Log, container: r.Container, load: r.Load,
		loadDiskDrivers: r.Disks, awaitLocks: r.Locks, restartSpawn: r.Renew, settle: r.settle, entered: entered,
		declareLogin: r.storage.DeclareLogin,
	}
}
