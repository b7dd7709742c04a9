package config

import (
	"errors"
	"fmt"
	"net/netip"
)

// WebListen is where the web view listens unless somebody says otherwise.
const WebListen = ":1986"

const (
	webPort     = 1986
	maxWebNames = 32
)

// Web is the table [web].
type Web struct {
	Listen string   `toml:"listen"` // [IP]:PORT; "": as `ssi web` says
	Names  []string `toml:"names"`  // more host names and addresses for the certificate
	Cert   string   `toml:"cert"`   // file with a chain of another authority, in PEM
	Key    string   `toml:"key"`    // of that
}

// Normalize rewrites valid addresses in the form that package net, and older versions of ssi, parse.
func (w *Web) Normalize() {
	if addr, err := listenAddr(w.Listen, webPort); err == nil {
		w.Listen = addr
	}
	plainIPs(w.Names)
}

// Check returns the first setting that is wrong.
func (w Web) Check() (key string, err error) {
	if w.Cert == "" && w.Key != "" {
		return "key", errors.New("requires `cert`")
	} else if w.Cert != "" && w.Key == "" {
		return "cert", errors.New("requires `key`")
	}
	return firstWrong(setting{"listen", optional(w.Listen, checkListen)}, setting{"names", checkWebNames(w.Names)},
		setting{"cert", optional(w.Cert, checkPath)}, setting{"key", optional(w.Key, checkPath)})
}

func checkWebNames(names []string) error {
	if len(names) > maxWebNames {
		return fmt.Errorf("%d names; at most %d are allowed", len(names), maxWebNames)
	}
	for _, name := range names {
		if _, err := netip.ParseAddr(name); err != nil && checkHostname(name) != nil {
			return fmt.Errorf("%q is not a host name or IP address", name)
		}
	}
	return nil
}
