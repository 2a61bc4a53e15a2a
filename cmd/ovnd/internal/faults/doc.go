// Package faults has the command fault.
package faults
