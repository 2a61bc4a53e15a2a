// Package lifecycle has the commands that start, stop and check the node of this machine: up, down, upgrade,
// enable, disable, uninstall and doctor.
package lifecycle
