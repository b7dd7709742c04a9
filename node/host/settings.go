package host

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/whole"
)

const activePath = keeper.RunDir + "/config.json"

// active records the configuration with which the node last served since the machine booted.
type active struct {
	Config config.Config `json:"config"`
	// Running is set until the node stops. Meanwhile, settings that need a reboot keep their values.
	Running bool `json:"running"`
	// FailedSum identifies a valid file with which the node daemon could not start, and Failure says why.
	FailedSum string `json:"failed_sum,omitempty"`
	Failure   string `json:"failure,omitempty"`
}

func readActive() (active, bool) {
	a := active{Config: config.Default()}
	if b, err := os.ReadFile(activePath); err != nil || json.Unmarshal(b, &a) != nil {
		return active{}, false
	}
	return a, true
}

func (a active) write() error {
	b, _ := json.Marshal(a) // plain data
	return whole.Write(activePath, 0o600, b)
}

// Settings is a configuration and its origin.
type Settings struct {
	Config config.Config // to run with
	File   config.Config // as written; it differs from Config in settings that need a reboot
	// Problem is why the file is unusable. Config and File are then the last configuration that worked.
	Problem error

	text string
}

// ReadSettings reads this machine's file or, if it booted from the network and has none, its kernel command line.
func ReadSettings() (s Settings, err error) {
	s.text, err = config.ReadText(config.Path)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && Owned() && BootedFrom(KernelParams()) != "":
		s.File, err = config.FromParams(KernelParams())
	case missing || err == nil:
		s.File, err = config.Parse(config.Path, s.text)
	}
	s.Config = s.File
	return s, err
}

// LoadSettings is ReadSettings for daemons. It fails only if the file is unusable and no earlier one has worked.
func LoadSettings() (Settings, error) {
	last, served := readActive()
	s, err := ReadSettings()
	if err == nil && s.Sum() == last.FailedSum {
		err = &config.Error{File: config.Path, Text: last.Failure}
	}
	if err == nil {
		if last.Running {
			s.Config = last.Config.Reloaded(s.File)
		}
		return s, nil
	}
	if !served {
		text, unusable := config.ReadText(config.GoodPath)
		if unusable == nil {
			last.Config, unusable = config.Parse(config.GoodPath, text)
		}
		if unusable != nil {
			return Settings{}, err
		}
	}
	return Settings{Config: last.Config, File: last.Config, Problem: err}, nil
}

// LoadConfig returns the Config of LoadSettings.
func LoadConfig() (config.Config, error) {
	s, err := LoadSettings()
	return s.Config, err
}

// Sum identifies the content of the file.
func (s Settings) Sum() string { return fmt.Sprintf("%x", sha256.Sum256([]byte(s.text))) }

// MarkServing records that the node serves with s, for later daemons and later boots.
func (s Settings) MarkServing() error {
	if s.Problem != nil {
		a, _ := readActive()
		a.Config, a.Running = s.Config, true
		return a.write()
	}
	if err := s.PrepareReload(); err != nil {
		return err
	}
	text := s.text
	if len(config.Changes(s.Config, s.File)) > 0 { // settings that need a reboot have not been tried
		text = s.Config.Format()
	}
	if saved, err := config.ReadText(config.GoodPath); err == nil && saved == text {
		return nil
	}
	if err := whole.Write(config.GoodPath, 0o600, []byte(text)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil // without the directory there is no file to get wrong
}

// PrepareReload makes the next node daemon try the file, even if it has failed before, with s to fall back on.
func (s Settings) PrepareReload() error { return active{Config: s.Config, Running: true}.write() }

// MarkFailed records that the node daemon has failed with s. It reports whether the next one falls back on an earlier
// configuration.
func (s Settings) MarkFailed(why error) bool {
	a, served := readActive()
	if !served || len(config.Changes(a.Config, s.Config)) == 0 {
		return false
	}
	a.FailedSum, a.Failure = s.Sum(), why.Error()
	return a.write() == nil
}

// MarkStopped records that the node has stopped, so that the next node daemon takes all settings from the file.
func MarkStopped() error {
	if a, served := readActive(); served {
		return active{Config: a.Config}.write()
	}
	return nil
}

// ReadConfig returns the Config of ReadSettings.
func ReadConfig() (config.Config, error) {
	s, err := ReadSettings()
	return s.Config, err
}

// ForgetSettings drops the configuration of the former node when the machine has got a new identity.
func ForgetSettings() error { return os.RemoveAll(activePath) }
