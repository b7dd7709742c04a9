package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// WrongDeviceDir has a file for each CFS mount whose cluster-wide device number was in use. It holds the mount point.
const WrongDeviceDir = RunDir + "/cfs-wrong-device/"

// CheckDeviceNumbers fails if a program would see st_dev change by migrating to or from this node.
func CheckDeviceNumbers() error {
	marks, err := os.ReadDir(WrongDeviceDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, mark := range marks {
		if dir, err := os.ReadFile(WrongDeviceDir + mark.Name()); err == nil {
			return fmt.Errorf("%s has a different st_dev on this node, because its device number was in use", dir)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
