package cfs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cluster/registry"
	"ssi/internal/api"
)

const (
	cephPort = "3300" // of monitors that can encrypt (messenger 2, Ceph 14)
	cephUser = "ssi"
	// cephKeyring has the key of that user, where Ceph's own programs look for it: ceph.client(8).
	cephKeyring = "/etc/ceph/ceph.client." + cephUser + ".keyring"
	cephMagic   = 0x00c36400 // fs/ceph/super.h
)

// cephModules are those of the kernel for a CephFS. The ciphers it asks modprobe(8) for, which comes with the root.
func cephModules() []string { return []string{"gcm", "ghash-generic", "ceph"} }

// giveKey gives the key of the CephFS to machines that are to mount it.
func (r *Root) giveKey(ctx context.Context) error {
	text, err := os.ReadFile(cephKeyring)
	if err != nil {
		return fmt.Errorf("the key of the root: %w; "+
			"`ceph fs authorize FILESYSTEM client.%s / rw` on a monitor prints that file", err, cephUser)
	}
	key, err := keyIn(string(text))
	if err != nil {
		return fmt.Errorf("the key of the root: %s %w", cephKeyring, err)
	}
	if e, err := r.Cluster.Registry().Stale().Get(api.KeyRootSecret); err == nil && bytes.Equal(e.Value, []byte(key)) {
		return nil
	}
	return r.write(ctx, registry.PutOp(api.KeyRootSecret, []byte(key), 0))
}

// keyIn is the key of cephUser in a keyring, which may have others.
func keyIn(text string) (string, error) {
	header := regexp.MustCompile(`(?m)^\s*\[([^\]]*)\]`)
	entry := regexp.MustCompile(`(?m)^\s*key\s*=\s*"?([A-Za-z0-9+/]{32,}={0,2})"?\s*$`)
	sections := header.FindAllStringSubmatchIndex(text, -1)
	for i, s := range sections {
		if strings.TrimSpace(text[s[2]:s[3]]) != "client."+cephUser {
			continue
		}
		end := len(text)
		if i+1 < len(sections) {
			end = sections[i+1][0]
		}
		if key := entry.FindStringSubmatch(text[s[1]:end]); key != nil {
			return key[1], nil
		}
		return "", fmt.Errorf("has no key in its section [client.%s]", cephUser)
	}
	return "", fmt.Errorf("has no section [client.%s]", cephUser)
}

// mountCeph mounts the root at mountDir. What the kernels say to each other is encrypted.
func (r *Root) mountCeph(p Place) error {
	key, err := r.Cluster.Registry().Stale().Get(api.KeyRootSecret)
	if err != nil {
		return errors.New("the node that names it has not given its key yet")
	}
	err = unix.Mount(p.source(), mountDir, "ceph", 0, "name="+cephUser+",ms_mode=secure,secret="+string(key.Value))
	if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
		return fmt.Errorf("the monitors refuse the key of client.%s, or it may not write there: %w", cephUser, err)
	}
	if err != nil {
		return refusal(err)
	}
	if err := usable(mountDir); err != nil {
		_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		return err
	}
	return nil
}
