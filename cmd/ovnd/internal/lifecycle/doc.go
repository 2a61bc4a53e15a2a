// Package lifecycle has the commands that start, stop and check the node of this machine: up, down, upgrade,
// enable, disable and doctor.
package lifecycle
