package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/vproc/inject"
)

// Keys cannot move: most cannot be read, and their serial numbers cannot be chosen; see keyrings(7). However, every
// login and every service has a session keyring with at most a link to the user keyring and systemd's invocation ID.
// Such a process gets a new session keyring. Any other key in one of its own keyrings prevents the move.
const (
	serialSize = 4
	// usualKeys is the number of keys that a login or a service starts with at most.
	usualKeys = 2
)

// userSession returns the name of a user's default session keyring.
func userSession(uid uint64) string { return fmt.Sprint("_uid_ses.", uid) }

// hasSessionKeyring reports whether this process has one, which its children inherit. See askKeyrings.
func hasSessionKeyring() bool {
	if _, err := unix.KeyctlGetKeyringID(unix.KEY_SPEC_USER_SESSION_KEYRING, false); err != nil {
		return false
	}
	_, err := unix.RequestKey("keyring", userSession(uint64(os.Getuid())), "", 0)
	return err != nil
}

// askNoKeys fails if a keyring of the calling thread or its process has keys.
func askNoKeys(b *inject.Batch, keyring int, name string) answer {
	size := b.Try(unix.SYS_KEYCTL, unix.KEYCTL_READ, keyring, 0, 0)
	return func() error {
		if size.Value > 0 {
			return fmt.Errorf("it has keys in a %s keyring, which cannot be saved or migrated", name)
		}
		return nil
	}
}

// askKeyrings does not name the session keyring at first, because the kernel would then give one to a process that has
// none (lookup_user_key in security/keys/process_keys.c). A search finds the user's default only in such a process.
func (s *Snapshot) askKeyrings(b *inject.Batch) answer {
	noKeys := askNoKeys(b, unix.KEY_SPEC_PROCESS_KEYRING, "process")
	user := b.Try(unix.SYS_KEYCTL, unix.KEYCTL_GET_KEYRING_ID, unix.KEY_SPEC_USER_KEYRING, 0) // also makes the default
	byDefault := b.Try(unix.SYS_REQUEST_KEY, "keyring", userSession(s.Credentials.Users[0]), 0, 0)
	return func() error {
		if err := noKeys(); err != nil || !errors.Is(byDefault.Err(), unix.ENOKEY) {
			return err
		}
		return s.takeSessionKeyring(user.Value)
	}
}

func (s *Snapshot) takeSessionKeyring(userKeyring int64) error {
	refusal := errors.New("it has keys in its session keyring, which cannot be saved or migrated")
	serials := make([]byte, usualKeys*serialSize)
	size, err := s.p.Main().Call("", unix.SYS_KEYCTL, unix.KEYCTL_READ, unix.KEY_SPEC_SESSION_KEYRING, serials,
		len(serials))
	switch {
	case err != nil:
		return err
	case size > int64(len(serials)) || size == -int64(unix.EACCES):
		return refusal
	}
	s.Keyring = Keyring_WITHOUT_USER // also if it was revoked at the end of the login
	for serial := range slices.Chunk(serials[:max(size, 0)], serialSize) {
		key, text := binary.NativeEndian.Uint32(serial), make([]byte, 128)
		if int64(key) == userKeyring {
			s.Keyring = Keyring_WITH_USER
			continue
		}
		if _, err := s.p.Main().Call("", unix.SYS_KEYCTL, unix.KEYCTL_DESCRIBE, key, text, len(text)); err != nil {
			return err
		}
		// After su(1) or a change of user, the link leads to another user's keyring, which the process then loses.
		if !bytes.Contains(text, []byte(";invocation_id\x00")) && !bytes.Contains(text, []byte(";_uid.")) {
			return refusal
		}
	}
	return nil
}

// needsKeyring also keeps the process from possessing the keys of the daemon that restores it.
func (r *Restorer) needsKeyring() bool { return r.Keyring != Keyring_NONE || r.host.sessionKeyring }

// joinKeyring is for a process that has one thread. The keyring counts against root's quota.
func (r *Restorer) joinKeyring(b *inject.Batch) {
	if r.host.sessionKeyring {
		b.Call("create its session keyring", unix.SYS_KEYCTL, unix.KEYCTL_JOIN_SESSION_KEYRING, 0)
	} else if r.needsKeyring() { // the kernel may lack keys
		b.Try(unix.SYS_KEYCTL, unix.KEYCTL_JOIN_SESSION_KEYRING, 0)
	}
}

// linkUserKeyring is for a process that has its own user ID.
func (r *Restorer) linkUserKeyring(b *inject.Batch) {
	if r.needsKeyring() && r.Keyring != Keyring_WITHOUT_USER {
		b.Try(unix.SYS_KEYCTL, unix.KEYCTL_LINK, unix.KEY_SPEC_USER_KEYRING, unix.KEY_SPEC_SESSION_KEYRING)
	}
}
