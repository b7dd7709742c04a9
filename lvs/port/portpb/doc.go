// Package portpb is the schema of what package port keeps in the registry and says over ICS calls.
// It holds generated code only.
package portpb
