// Package portpb defines the schema of package port's registry records and ICS calls. It contains only generated code.
package portpb
