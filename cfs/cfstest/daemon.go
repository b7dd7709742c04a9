package cfstest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	netrpc "net/rpc"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"runtime/pprof"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/cfs/rpc"
	"ssi/cfs/server"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// daemon is the process of the server or of a client. Its exported methods are called by the parent and the test.
type daemon struct {
	spec
	log    *slog.Logger
	parent *netrpc.Client
	server *server.Server
	client *client.Client
	addr   string // where the server listens
}

// runDaemon serves until SIGTERM.
func runDaemon(s spec) (err error) {
	ctx, cancel := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer cancel()
	d := &daemon{spec: s, log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	d.log.Info("the daemon starts", "pid", os.Getpid())
	if d.parent, err = netrpc.Dial("unix", s.socket(parentNode)); err != nil {
		return err
	}
	runtime.GOMAXPROCS(runtime.NumCPU() + client.Processors) // as the role does
	_ = sys.CalmMonitor(sys.ShortSlack)                      // that too; it works without
	open := d.openClient
	if s.Node == Server {
		open = d.openServer
	}
	run, err := open()
	if err != nil {
		return err
	}
	if _, err := serveCalls(s.socket(s.Node), "Daemon", d); err != nil {
		return err
	}
	ended := make(chan error, 2)
	go func() {
		err := run(ctx)
		if err == nil {
			<-ctx.Done() // after Leave
		}
		ended <- err
	}()
	go func() { ended <- sys.OnThread(d.witness) }()
	if err := <-ended; err != nil {
		return err
	}
	return d.parent.Call("Parent.Ended", s.Node, &none{})
}

// witness says that the daemon serves, and is then the thread by whose end the parent knows of that of the daemon.
func (d *daemon) witness() error {
	if d.client != nil && !d.client.Adopted() {
		if err := errors.Join(attachMount(d.client.Mount(), d.dir(d.Node)),
			attachMount(d.client.Second(), d.dir(d.Node)+secondSuffix)); err != nil {
			return fmt.Errorf("attach the mount: %w", err)
		}
	}
	if err := d.parent.Call("Parent.Ready", greeting{d.Node, unix.Gettid(), d.addr}, &none{}); err != nil {
		return err
	}
	select {}
}

// secondSuffix makes the place of a client's second mount.
const secondSuffix = ".second"

func attachMount(mount *os.File, dir string) error {
	if mount == nil {
		return nil
	}
	_ = os.Mkdir(dir, 0o700) // it may be there
	return sys.Control(mount, func(fd int) error {
		return unix.MoveMount(fd, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH)
	})
}

func (d *daemon) openServer() (run func(context.Context) error, err error) {
	d.server, err = server.Open(server.Config{Dir: d.export(), Boot: fmt.Sprint("boot ", d.Boot),
		AbsentTime: 2 * d.RevokeTime, RevokeTime: d.RevokeTime, Grace: d.Grace, Checkpoints: d.Checkpoints,
		Log: d.log})
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	d.addr = l.Addr().String()
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				node, conn, err := d.accept(conn)
				if err == nil && node == Backup {
					err = d.server.ServeSnapshot(node, conn)
				} else if err == nil {
					err = d.server.Serve(node, conn)
				}
				d.log.Info("a connection has ended", "node", node, "err", err)
			}()
		}
	}()
	return d.runServer, nil
}

func (d *daemon) openClient() (run func(context.Context) error, err error) {
	config := client.Config{Name: fmt.Sprint("cfs", d.Node), Keeper: keeper{d.parent, d.Node},
		Journal: d.Journal, TwinSize: d.TwinSize, IdleTime: d.IdleTime, Log: d.log,
		Dial: func(ctx context.Context) (net.Conn, error) { return d.dial(ctx, d.parent, d.Node) }}
	if d.HookSync && d.Node == 2 {
		config.HookSync, config.FlushPeers = true, func(context.Context) error { return nil }
	}
	if d.Beside && d.Node == 1 {
		config.Disk = d.fromDisk
	}
	if d.client, err = client.Open(config); err != nil {
		return nil, err
	}
	d.client.Join(&client.Group{}, d.readLease)
	return d.client.Run, nil
}

// fromDisk is server.Server.File for a client in another process.
func (d *daemon) fromDisk(h rpc.Handle) (*os.File, error) {
	var lent keptFile
	if err := d.ask(Server, "Lend", h, &lent); err != nil {
		return nil, err
	}
	fd, err := fetch(lent.PID, lent.FD)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "disk"), d.ask(Server, "Close", lent.FD, &none{})
}

// Lend opens a file of the server, until Close.
func (d *daemon) Lend(h rpc.Handle, lent *keptFile) error {
	f, err := d.server.File(h)
	if err != nil {
		return err
	}
	defer f.Close()
	lent.PID = os.Getpid()
	lent.FD, err = unix.Dup(int(f.Fd()))
	return err
}

func (d *daemon) Close(fd int, _ *none) error { return unix.Close(fd) }

// Dump logs the goroutines of the file system.
func (d *daemon) Dump(none, *none) error {
	var all strings.Builder
	err := pprof.Lookup("goroutine").WriteTo(&all, 2)
	product := regexp.MustCompile(`ssi/(cfs/(client|server|rpc)|internal/fuse)`)
	for goroutine := range strings.SplitSeq(all.String(), "\n\n") {
		if product.MatchString(goroutine) {
			fmt.Fprintf(os.Stderr, "%s\n\n", goroutine)
		}
	}
	return err
}

// Evict is that of the server.
func (d *daemon) Evict(node int, _ *none) error {
	d.server.Evict(id.Node(node))
	return nil
}

func (d *daemon) DiskLoss(_ none, loss *api.CFSLoss) error {
	if latest := d.server.DiskLoss(); latest != nil {
		*loss = *latest
	}
	return nil
}

// Fence is that of the client, as are the methods that follow. The patience of the parent bounds them.
func (d *daemon) Fence(none, *none) error {
	d.client.Fence()
	return nil
}

func (d *daemon) Sync(none, *none) error   { return d.client.Sync(context.Background()) }
func (d *daemon) Syncfs(none, *none) error { return d.client.Syncfs(context.Background()) }

func (d *daemon) Leave(none, *none) error {
	return errors.Join(d.client.RemoveSyncHook(false), d.client.Leave(context.Background()))
}

func (d *daemon) Warning(_ none, problem *string) error {
	if w := d.client.Warning(); w != nil {
		*problem = w.Problem
	}
	return nil
}

func (d *daemon) Status(_ none, s *client.Status) error {
	*s = d.client.Status()
	return nil
}

func (d *daemon) ServerStatus(_ none, s *api.CFSServer) (err error) {
	*s, err = d.client.ServerStatus(context.Background())
	return err
}

func (d *daemon) Who(path string, users *[]api.CFSUser) (err error) {
	*users, err = d.client.Who(context.Background(), path)
	return err
}
