package config

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// Reloaded returns the configuration that a node which runs with c gets from the file next: the settings of next,
// except those that cannot change without a reboot.
func (c Config) Reloaded(next Config) Config {
	c.MaxVoters, c.LogLevel, c.LogFormat, c.Rack = next.MaxVoters, next.LogLevel, next.LogFormat, next.Rack
	c.JoinFile, c.HooksDir, c.LocalFiles = next.JoinFile, next.HooksDir, next.LocalFiles
	c.Netboot, c.Time, c.CVIP, c.Devices, c.Web = next.Netboot, next.Time, next.CVIP, next.Devices, next.Web
	if c.usersRoot() == next.usersRoot() {
		if c.Root == RootLocal { // nobody uses the tunnel yet
			c.Tunnel = next.Tunnel
		}
		c.Root, c.Storage = next.Root, next.Storage
	}
	return c
}

// usersRoot returns the kind of root that this node's own users have.
func (c Config) usersRoot() string {
	switch {
	case slices.ContainsFunc(c.Storage, Storage.IsRoot):
		return RootStored
	case c.Root == RootCFS, c.Root == RootTaken, c.Root == RootShared:
		return c.Root
	}
	return RootLocal
}

// Change is a setting that differs between two configurations. The values are in TOML syntax.
type Change struct{ Key, Old, New string }

// Changes lists the settings that differ. An array of tables counts as one setting.
func Changes(from, to Config) []Change {
	return changes("", reflect.ValueOf(from), reflect.ValueOf(to))
}

// Format returns a file with the settings of c that differ from the defaults.
func (c Config) Format() string {
	var b strings.Builder
	for _, change := range Changes(Default(), c) {
		b.WriteString(change.Key + " = " + change.New + "\n")
	}
	return b.String()
}

func changes(path string, from, to reflect.Value) (all []Change) {
	if from.Kind() != reflect.Struct {
		if c := (Change{path, inline(from), inline(to)}); c.Old != c.New {
			return []Change{c}
		}
		return nil
	}
	for i := range from.NumField() {
		all = append(all, changes(join(path, from.Type().Field(i).Tag.Get("toml")), from.Field(i), to.Field(i))...)
	}
	return all
}

// inline formats a value as TOML on one line.
func inline(v reflect.Value) string {
	var parts []string
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			parts = append(parts, inline(v.Index(i)))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case reflect.Struct:
		for field, value := range v.Fields() {
			if !value.IsZero() && inline(value) != "[]" {
				parts = append(parts, field.Tag.Get("toml")+" = "+inline(value))
			}
		}
		return "{" + strings.Join(parts, ", ") + "}"
	}
	b, _ := json.Marshal(v.Interface()) // a string, number or boolean
	return string(b)
}
