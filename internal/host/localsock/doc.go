// Package localsock connects a user's programs to that user's daemon. The daemon is known by a path in
// a directory that only the user can enter.
//
// On Linux and macOS the path is a unix socket. On Windows it is a file with a loopback TCP address and
// two secrets, which are new for each listener. The client sends the first secret, which keeps out other
// users and web pages. The daemon answers with the second, so a program that took the port of a dead
// daemon cannot pose as it. Named pipes have no half-close, and Wine, which runs the tests, has no unix
// sockets.
package localsock
