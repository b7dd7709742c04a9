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

	"ssi/cfs/internal/catalog"
	"ssi/cfs/mounts"
	"ssi/cluster/registry"
	"ssi/internal/api"
)

const (
	cephUser = "ssi"
	// cephKeyring holds the key of cephUser, at the standard path; see ceph.client(8).
	cephKeyring = "/etc/ceph/ceph.client." + cephUser + ".keyring"
	cephMagic   = 0x00c36400 // fs/ceph/super.h
)

// cephModules returns the kernel modules for CephFS. The ciphers are listed because the kernel would request them from
// modprobe(8), which is in the root that is yet to be mounted.
func cephModules() []string { return []string{"gcm", "ghash-generic", "ceph"} }

// publishCephKey stores the CephFS key in the registry, for the machines that mount the root.
func (pb *publisher) publishCephKey(ctx context.Context) error {
	text, err := os.ReadFile(cephKeyring)
	if err != nil {
		return fmt.Errorf("read the Ceph key: %w; "+
			"create the file with `ceph fs authorize FILESYSTEM client.%s / rw` on a monitor", err, cephUser)
	}
	key, err := parseKeyring(string(text))
	if err != nil {
		return fmt.Errorf("read the Ceph key: %s %w", cephKeyring, err)
	}
	e, err := pb.cluster.Registry().Stale().Get(api.KeyRootSecret)
	if err == nil && bytes.Equal(e.Value, []byte(key)) {
		return nil
	}
	return pb.catalog.Write(ctx, registry.PutOp(api.KeyRootSecret, []byte(key), 0))
}

// parseKeyring returns the key of cephUser from a keyring, which may hold other keys too.
func parseKeyring(text string) (string, error) {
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

// mountCeph mounts a CephFS root at mountDir, with encrypted connections.
func (im *importer) mountCeph(p catalog.Location) error {
	key, err := im.cluster.Registry().Stale().Get(api.KeyRootSecret)
	if err != nil {
		return errors.New("the node that configures this root has not published the Ceph key yet")
	}
	err = unix.Mount(p.Source(), mountDir, "ceph", 0, "name="+cephUser+",ms_mode=secure,secret="+string(key.Value))
	if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
		return fmt.Errorf("the Ceph monitors rejected the key of client.%s, or the key lacks write access: %w",
			cephUser, err)
	}
	if err != nil {
		return explainMountError(err)
	}
	if err := mounts.CheckUsable(mountDir); err != nil {
		_ = unix.Unmount(mountDir, unix.MNT_DETACH)
		return err
	}
	return nil
}
