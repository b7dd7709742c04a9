package netboot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"

	"ssi/netboot/loader"
	"ssi/netboot/machine"
)

// maxScript limits the size of a boot script, which has a command line and a few commands.
const maxScript = 16 << 10

// FetchNext does for a running machine what its network boot loader would do: it asks the boot server what to start,
// and downloads that into dir. The server takes this for the beginning of a boot, and admits the machine afterwards.
// bootIF is the value of the parameter BOOTIF, or "".
func (s *Service) FetchNext(ctx context.Context, dir, bootIF string) (kernel, initramfs, cmdline string, err error) {
	shared, _, err := readShared(s.Registry.Stale())
	if err != nil {
		return "", "", "", err
	} else if shared == nil {
		return "", "", "", errors.New("the cluster has no boot server")
	}
	client, base := s.newClient(), "http://"+shared.Server+"/"
	defer client.CloseIdleConnections()
	script, err := fetchScript(ctx, client, base+machine.Script)
	if err == nil {
		kernel, initramfs, cmdline, err = loader.ReadIPXE(script, bootIF)
	}
	if err != nil {
		return "", "", "", fmt.Errorf("fetch the boot script from %s: %w", shared.Server, err)
	}
	for _, name := range []string{kernel, initramfs} {
		i := slices.IndexFunc(shared.Files, func(f File) bool { return f.Name == name })
		if i < 0 || !isBootFile(name) {
			return "", "", "", fmt.Errorf("the registry does not list the boot file %.80q", name)
		} else if err := checkRoom(dir, shared.Files[i]); err != nil {
			return "", "", "", err
		} else if _, err := fetch(ctx, client, base+name, filepath.Join(dir, name), shared.Files[i]); err != nil {
			return "", "", "", fmt.Errorf("fetch %s from %s: %w", name, shared.Server, err)
		}
	}
	return filepath.Join(dir, kernel), filepath.Join(dir, initramfs), cmdline, nil
}

func fetchScript(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	body, err := get(ctx, client, url)
	if err != nil {
		return nil, err
	}
	defer func() { _ = body.Close() }()
	return io.ReadAll(io.LimitReader(body, maxScript))
}
