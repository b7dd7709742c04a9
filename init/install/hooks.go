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

// installHooks writes Env.Files into the system in root, and has its PAM use them.
func installHooks(ctx context.Context, env Env, root string) error {
	to, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer func() { _ = to.Close() }()
	if err := fs.WalkDir(env.Files, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := fs.ReadFile(env.Files, name)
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
	updatePAM(ctx, env, root)
	return nil
}

// hookMode returns the permissions of a file of Env.Files, which does not record them.
func hookMode(name string) fs.FileMode {
	if path.Dir(name) == "usr/sbin" {
		return 0o755
	}
	return 0o644
}

// updatePAM has the system in root use the profile of ssi for PAM if that is there, and forget it otherwise. People
// log in either way.
func updatePAM(ctx context.Context, env Env, root string) {
	const program = "/usr/sbin/pam-auth-update"
	if _, err := os.Stat(filepath.Join(root, program)); err != nil {
		return
	}
	if root != "/" {
		fmt.Fprintln(env.Out, "Run `pam-auth-update --package` in that system: ssh logins need it to see the cluster.")
		return
	}
	cmd := exec.CommandContext(ctx, program, "--package")
	cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
	if out, err := cmd.CombinedOutput(); err != nil {
		fmt.Fprintf(env.Err, "%s --package: %v: %.200q; run it by hand: ssh logins need it to see the cluster\n",
			program, err, out)
	}
}
