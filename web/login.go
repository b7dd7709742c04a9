package web

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	linkTime    = 5 * time.Minute
	sessionTime = 12 * time.Hour
	maxLinks    = 8 // of a user; one more replaces the oldest
)

// session is who looks. Its token has all of it, so it outlives the daemon.
type session struct {
	UID     uint32 `json:"uid"`
	Moves   bool   `json:"moves"`   // it may move processes
	Expires int64  `json:"expires"` // seconds since 1970
}

func (s session) token(key string) string {
	text := fmt.Sprintf("%d.%t.%d", s.UID, s.Moves, s.Expires)
	return text + "." + sign(key, text)
}

func sign(key, text string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(text))
	return fmt.Sprintf("%x", mac.Sum(nil))
}

// same compares in constant time. Nothing is the same as a secret that there is not.
func same(given, secret string) bool {
	return secret != "" && hmac.Equal([]byte(given), []byte(secret))
}

// sessionOf is that of a token, if it was made with the key and has not expired.
func sessionOf(token, key string, now time.Time) (s session, ok bool) {
	_, err := fmt.Sscan(strings.ReplaceAll(token, ".", " "), &s.UID, &s.Moves, &s.Expires)
	return s, err == nil && key != "" && same(token, s.token(key)) && now.Unix() < s.Expires
}

// links is those of this daemon that were not used.
type links struct {
	mu   sync.Mutex
	open []link // the oldest first
}

type link struct {
	session
	signed string // its code by the key of sessions, with which it ends
}

// add returns the code of a new one.
func (l *links) add(s session, key string, now time.Time) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	others := 0
	for i, old := range slices.Backward(l.open) {
		if old.UID == s.UID {
			others++
		}
		if now.Unix() >= old.Expires || old.UID == s.UID && others >= maxLinks {
			l.open = slices.Delete(l.open, i, i+1)
		}
	}
	code := rand.Text()
	s.Expires = now.Add(linkTime).Unix()
	l.open = append(l.open, link{s, sign(key, code)})
	return code
}

// use turns one into a session.
func (l *links) use(code, key string, now time.Time) (s session, ok bool) {
	signed := sign(key, code)
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.open, func(l link) bool { return same(signed, l.signed) && now.Unix() < l.Expires })
	if i < 0 {
		return s, false
	}
	s = l.open[i].session
	s.Expires, l.open = now.Add(sessionTime).Unix(), slices.Delete(l.open, i, i+1)
	return s, true
}
