// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/kinds"
)

// templateData describes one node for the templates.
type templateData struct {
	File File
	Host *placedHost
	// Server is nil for the host's own node.
	Server  *server
	ID      string
	DataDir string
	// Up is the relative path from the node's directory to that of its host.
	Up string

	// Advertise is the gRPC address that other nodes dial.
	Advertise string
	// Listen is the address of the gRPC listener.
	Listen string
	// HTTP is the address of the listener for health checks and metrics.
	HTTP string
	// Gate is the address of the gate's listener.
	Gate string

	// VIP is the virtual address. It and the next three fields are only for the host's own node.
	VIP netip.Addr
	// RouterID is VRRP's virtual router ID.
	RouterID byte
	// Interface is the one that gets the address, or a placeholder for "hanode install" to fill in.
	Interface string
	// Health is where keepalived checks the node.
	Health string

	// Only is the file's only model, if that is the default group and has no names. The gate then
	// needs no routes. Otherwise it is nil.
	Only   *Model
	Routes []route
	// Group gets the requests that name no model. It is set together with Routes.
	Group      string
	AllowPaths []string
	// Groups are the models with paths of their own.
	Groups map[string]Model

	// Recipient is the public key that backups are encrypted to.
	Recipient string
	// Credentials is set if the host has a credentialsFile.
	Credentials bool
}

// IsHostNode reports whether this is the host's own node.
func (d templateData) IsHostNode() bool { return d.Server == nil }

// templateData describes the node that runs the server s, or with nil the host's own node.
func (r renderer) templateData(host *placedHost, s *server) templateData {
	data := templateData{
		File:        r.File,
		Host:        host,
		Server:      s,
		ID:          host.ID,
		DataDir:     dataDir,
		AllowPaths:  r.allowedPaths(),
		Recipient:   r.recipient,
		Credentials: r.credentials != nil,
	}
	slot := 0
	if s != nil {
		slot = s.Slot
		data.ID = host.nodeID(s.Name)
		data.DataDir = path.Join(ServerDataDir, s.Name)
		data.Up = "../"
	}
	data.setAddresses(slot)
	data.setRoutes(r.layout)
	return data
}

// setAddresses sets the addresses of the node in a slot.
func (d *templateData) setAddresses(slot int) {
	const allInterfaces = ""
	address := func(host string, basePort int) string {
		return net.JoinHostPort(host, strconv.Itoa(basePort+slot))
	}

	// A node cannot bind to its host's name, which many hosts resolve to a loopback address.
	bind := d.Host.Address
	if net.ParseIP(bind) == nil {
		bind = allInterfaces
	}
	d.Advertise = address(d.Host.Address, grpcBasePort)
	d.Listen = address(bind, grpcBasePort)
	d.HTTP = address(bind, httpBasePort)
	d.Gate = address(bind, gateBasePort)

	if d.File.VIP != "" && d.IsHostNode() {
		d.VIP = d.File.vip()
		d.Gate = address(allInterfaces, gateBasePort) // the virtual address comes and goes
		d.Health = address(cmp.Or(bind, "127.0.0.1"), httpBasePort)
		// By default the router ID is the address's last byte, except that 0 is not a valid ID.
		d.RouterID = cmp.Or(byte(d.File.VIPRouterID), d.VIP.As16()[15], 255)
		d.Interface = cmp.Or(d.Host.vipInterface, d.File.VIPInterface, "INTERFACE_FOR_"+d.VIP.String())
	}
}

// setRoutes sets Groups, and either Only, or Routes and Group.
func (d *templateData) setRoutes(l *layout) {
	d.Groups = maps.Clone(l.Models)
	maps.DeleteFunc(d.Groups, func(_ string, model Model) bool { return len(model.Paths)+len(model.Stateless) == 0 })

	defaultModel, hasDefault := l.Models[hastate.DefaultGroup]
	if hasDefault && len(l.groups) == 1 && len(defaultModel.Names) == 0 {
		d.Only = &defaultModel
		return
	}
	d.Routes = l.routes
	d.Group = l.groups[0]
	if hasDefault {
		d.Group = hastate.DefaultGroup
	}
}

// allowedPaths returns the file's allow_paths, and the path that a drill needs for each model whose
// routes are the application's own.
func (l *layout) allowedPaths() []string {
	paths := slices.Clone(l.AllowPaths)
	for _, group := range l.groups {
		kind := kinds.Of(l.Models[group].Preset).Init
		if kind.CustomRoutes && !slices.Contains(paths, kind.ProbePath) {
			paths = append(paths, kind.ProbePath)
		}
	}
	return paths
}
