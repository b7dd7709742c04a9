package install

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
)

// helperDir is the directory of Env.Files that has the helpers of mount(8) and umount(8).
const helperDir = "usr/sbin"

// installHooks writes Env.Files into the system in root, and has its PAM use them.
func installHooks(ctx context.Context, env Env, root string) error {
	if err := copyFiles(env.Files, ".", root); err != nil {
		return err
	}
	enablePAM(ctx, env, root)
	return nil
}

// copyFiles writes the files below dir to the same paths below root.
func copyFiles(files fs.FS, dir, root string) error {
	to, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer func() { _ = to.Close() }()
	if err := fs.WalkDir(files, dir, func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := fs.ReadFile(files, name)
		if err != nil {
			return err
		}
		if err := to.MkdirAll(path.Dir(name), 0o755); err != nil {
			return err
		}
		return to.WriteFile(name, content, hookMode(name))
	}); err != nil {
		return fmt.Errorf("install into %s: %w", root, err)
	}
	return nil
}

// hookMode returns the permissions of a file of Env.Files, which does not record them.
func hookMode(name string) fs.FileMode {
	if path.Dir(name) == helperDir {
		return 0o755
	}
	return 0o644
}

// pamUpdater is the program with which Debian applies PAM profiles.
const pamUpdater = "/usr/sbin/pam-auth-update"

// enablePAM is updatePAM for an installation. On a system that has PAM but no profiles, it says what to add by hand.
func enablePAM(ctx context.Context, env Env, root string) {
	_, noPAM := os.Stat(filepath.Join(root, "etc/pam.d"))
	if _, noUpdater := os.Stat(filepath.Join(root, pamUpdater)); noUpdater != nil && noPAM == nil {
		fmt.Fprintln(env.Err, "This system has no pam-auth-update, so logins will not see the cluster. "+
			"Add this line to /etc/pam.d/sshd and /etc/pam.d/login: "+
			"session optional pam_exec.so quiet stdout type=open_session /sbin/ssi pam")
	}
	updatePAM(ctx, env, root)
}

// updatePAM has the system in root use the profile of ssi for PAM if that is there, and forget it otherwise. People
// log in either way.
func updatePAM(ctx context.Context, env Env, root string) {
	if _, err := os.Stat(filepath.Join(root, pamUpdater)); err != nil {
		return
	}
	if root != "/" {
		fmt.Fprintln(env.Out, "Run `pam-auth-update --package` in that system: ssh logins need it to see the cluster.")
		return
	}
	cmd := exec.CommandContext(ctx, pamUpdater, "--package")
	cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
	if out, err := cmd.CombinedOutput(); err != nil {
		fmt.Fprintf(env.Err, "%s --package: %v: %.200q; run it by hand: ssh logins need it to see the cluster\n",
			pamUpdater, err, out)
	}
}
