// Package sandboxed has the commands that give programs of this machine a network device: attach, plugin, and
// the part of run that needs a sandbox.
package sandboxed
