package node

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs"
	"ssi/init/bootdisk"
	"ssi/internal/sys"
	"ssi/netboot"
	"ssi/netboot/initramfs"
	"ssi/node/host"
)

// bootFilesDir is where the files are that machines boot, below the state
// directory.
const bootFilesDir = "netboot"

// makeBootFiles has the role bootfiles do its work.
func makeBootFiles(ctx context.Context, class string) error {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "bootfiles")
	cmd.Args[0] = "ssi" // as the other roles are called
	if class != "" {
		cmd.Args = append(cmd.Args, class)
	}
	cmd.Stderr = os.Stderr
	cmd.WaitDelay = time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // the kernel schedules by sessions, too
	if err := sys.RunOrdinary(cmd); err != nil {
		return fmt.Errorf("ssi bootfiles: %w; its log says why", err)
	}
	return nil
}

// RunBootFiles is the role bootfiles: it makes what machines boot, or what those of
// the hardware class args do, with the processor time that nobody else wants.
func RunBootFiles(args []string, describe func() initramfs.Config) int {
	log := host.Log("bootfiles", "info")
	const nicest = 19
	if err := unix.Setpriority(unix.PRIO_PROCESS, 0, nicest); err != nil {
		log.Warn("priority", "err", err)
	}
	cfg, err := host.LoadConfig()
	if err != nil {
		log.Error("bootfiles", "err", err)
		return 1
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	class := strings.Join(args, " ")
	began := time.Now()
	what := describe()
	modules, programs := cfs.StorageNeeds(cfg.Storage)
	what.Modules = slices.Concat(what.Modules, cfs.Modules(cfg.Root), modules)
	for _, path := range programs {
		if _, err := os.Stat(path); err != nil { // they boot all the same
			log.Warn("diskless machines lack a program for [[storage]]", "err", err)
			continue
		}
		what.Programs = append(what.Programs, initramfs.Program{Source: path})
	}
	dir, settings, previous := filepath.Join(cfg.StateDir, bootFilesDir), cfg.Netboot, ""
	if r, err := bootdisk.Read(cfg.StateDir); err != nil {
		log.Warn("machines boot the running kernel", "err", err)
	} else if kind, _ := cfs.KindNow(cfg); cfs.Takes(kind) && settings.Kernel+settings.Modules == "" {
		settings.Kernel, previous = r.Next, r.Fallback
	}
	if class == "" {
		if err := netboot.MakePrevious(ctx, dir, "/", settings, previous, what); err != nil {
			log.Warn("diskless machines have no previous kernel to fall back to", "err", err)
		}
	}
	built, news, err := netboot.MakeFiles(ctx, dir, "/", settings, class, what)
	if err != nil && settings.Kernel != cfg.Netboot.Kernel && class == "" && ctx.Err() == nil {
		log.Error("machines boot the running kernel", "err", err)
		built, news, err = netboot.MakeFiles(ctx, dir, "/", cfg.Netboot, class, what)
	}
	if err != nil {
		log.Error("bootfiles", "err", err)
		return 1
	}
	if news {
		log.Info("initramfs made", "class", class, "kernel", built.Version, "bytes", built.Size, "modules",
			len(built.Modules), "after", time.Since(began))
	}
	if len(built.NoFirmware) > 0 {
		log.Warn("diskless machines lack the firmware of some drivers; if they need one, install its package here",
			"class", class, "modules", strings.Join(built.NoFirmware, " "))
	}
	return 0
}
