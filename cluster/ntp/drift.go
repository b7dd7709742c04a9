package ntp

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"strconv"
	"strings"

	"ssi/internal/whole"
)

// driftFile, in the state directory, holds the frequency correction in parts per
// million, as those of ntpd and chrony do. It saves a machine the minutes that
// finding it out takes.
const driftFile = "ntp.drift"

// maxDriftFile bounds what is read of it.
const maxDriftFile = 64

// readDrift reads it; known is false when there is none.
func readDrift(dir string) (ppm float64, known bool, err error) {
	path := filepath.Join(dir, driftFile)
	b, err := whole.Read(path, maxDriftFile)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, fmt.Errorf("read the drift of the clock: %w", err)
	}
	ppm, err = parseDrift(string(b))
	if err != nil {
		return 0, false, fmt.Errorf("%s: %w; it is ignored", path, err)
	}
	return ppm, true, nil
}

func parseDrift(text string) (float64, error) {
	ppm, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	if err != nil || math.IsNaN(ppm) || math.Abs(ppm) > MaxFrequency {
		return 0, fmt.Errorf("%q is not a number from -%v to %v", text, MaxFrequency, MaxFrequency)
	}
	return ppm, nil
}

func writeDrift(dir string, ppm float64) error {
	text := strconv.FormatFloat(ppm, 'f', 3, 64) + "\n"
	if err := whole.Write(filepath.Join(dir, driftFile), 0o644, []byte(text)); err != nil {
		return fmt.Errorf("save the drift of the clock: %w", err)
	}
	return nil
}
