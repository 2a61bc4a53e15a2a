// Package attach connects network namespaces that ovnd did not create, such as the
// containers of other engines, to a node. Towards the node it takes the role of a shim.
//
// [Run] runs in `ovnd attach`, or in the process `ovnd-init attached` that
// [RunInBackground] starts. The short-lived process `ovnd-init devices` joins the namespace
// and creates the devices. The node calls [AddInterface], [RemoveInterface], [UpdateAddrs],
// [MoveDefaultRoute] and [OwnNames].
package attach
