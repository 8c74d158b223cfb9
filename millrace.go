// Package millrace runs a Millrace node, an MQTT broker with durable queues, inside another Go
// program. `millrace serve` is made of it too.
//
//	cfg := millrace.Defaults() // or LoadConfig
//	node, err := millrace.Start(ctx, cfg, slog.Default())
//	...
//	err = node.Stop(ctx)
//
// A node needs no outside service. Several may run in one process, on different addresses.
//
// # What is stable
//
// This package, and the packages mqtt and topic, are what other programs may use. Before version
// 1.0 a minor version may change them, and the changelog says so; from then on they follow semantic
// versioning. Everything below internal changes without notice.
package millrace

import (
	"context"
	"io"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/storage"
)

// Config holds all settings; docs/configuration.md describes each.
type Config = config.Config

// Listener is one address that clients connect to, an entry of Config.Listeners.
type Listener = config.Listener

// ListenerType is what a listener speaks.
type ListenerType = config.ListenerType

// The types of listeners. Both versions of the protocol are served on each.
const (
	MQTT  = config.TypeMQTT  // TCP
	MQTTS = config.TypeMQTTS // TLS
	WS    = config.TypeWS    // WebSocket
	WSS   = config.TypeWSS   // WebSocket over TLS
	Unix  = config.TypeUnix  // a socket in the file system
)

// TLS is what a listener of type MQTTS or WSS needs, see Listener.
type TLS = config.TLS

// Queue is what a durable queue is made with, an entry of Config.Queues.
type Queue = config.Queue

// Quota says what some clients may take, and the others what each of them, each user, and all
// together may.
type (
	Quota       = config.Quota
	ClientQuota = config.ClientQuota
	UserQuota   = config.UserQuota
	SharedQuota = config.SharedQuota
)

// Defaults gives the settings of a node that was told nothing.
func Defaults() *Config { return config.Default() }

// LoadConfig gives the settings of a YAML file laid over the defaults; docs/configuration.md
// describes it. The error names all that is wrong with it, each with its line.
func LoadConfig(file string) (*Config, error) { return config.Load(config.Source{File: file}) }

// Check says for what a node would refuse to start with cfg: all of it at once, without changing
// anything. A node that runs with the same addresses and the same folder is no reason.
func Check(cfg *Config) error { return node.Check(cfg) }

// Node is a running broker. Its methods may be called by any goroutine.
type Node = node.Node

// Option changes what Start makes, beyond what a configuration can say.
type Option = node.Option

// Start runs a node with the settings of cfg, which it does not change, and returns when every
// listener accepts connections. After an error nothing is left running. ctx bounds the start alone.
// The node never waits for log: a goroutine gives it the records, and what comes too fast is
// counted and left out.
func Start(ctx context.Context, cfg *Config, log *slog.Logger, opts ...Option) (*Node, error) {
	return node.Start(ctx, cfg, log, opts...)
}

// Access decides who may connect, and what they may do. See WithAccess.
type Access = broker.Access

// Rights are what one client may do, as Access says when it connects.
type Rights = broker.Rights

// Peer is who Access is asked about.
type Peer = broker.ClientIdentity

// Redirect is the error with which Access.Connect sends a client to another server.
type Redirect = session.Redirect

// WithAccess has a decide about every CONNECT, and what it gives about every PUBLISH and SUBSCRIBE.
func WithAccess(a Access) Option { return node.WithAccess(a) }

// Mechanism is the server's side of one run of an enhanced authentication method of MQTT 5.0.
type Mechanism = session.Mechanism

// WithMechanisms offers enhanced authentication (MQTT 5.0, 4.12): open begins a run of the
// method with a name, and gives an error where there is no such method.
func WithMechanisms(open func(method string) (Mechanism, error)) Option {
	return node.WithMechanisms(open)
}

// WithSettings says where the settings come from, for when they are to be read again: by
// Node.ReloadFiles, or the admin API.
func WithSettings(load func() (*Config, error)) Option { return node.WithSettings(load) }

// InMemory has the node use memory in place of node.data_dir: nothing is kept when it stops. For
// tests, and for nodes without a disk.
func InMemory() Option { return node.InMemory() }

// ErrBackupRuns is what Node.Backup gives while another backup is made of the node.
var ErrBackupRuns = storage.ErrBackupRuns

// BackupInfo says what a backup is of.
type BackupInfo = storage.BackupInfo

// VerifyBackup reads a backup to its end and verifies all of it, as Restore does, and writes
// nothing. progress may be nil.
func VerifyBackup(r io.Reader, progress func(done, total int64)) (*BackupInfo, error) {
	return storage.VerifyBackup(r, progress)
}

// Restore writes a backup to a folder, from which a node with node.data_dir set to it goes on. The
// folder must be empty or not exist; after an error nothing is left in it. progress may be nil.
//
// That of a node in a cluster becomes the first node of a new one. What that node kept no copy of
// is taken from the backups of others; ErrIncomplete: something is in none of them.
func Restore(r io.Reader, dir string, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	return storage.Restore(r, dir, progress, others...)
}

// ErrIncomplete is what Recover gives where only nodes that are lost had some of the queues, or of
// the sessions.
var ErrIncomplete = storage.ErrIncomplete

// Recover makes the data folder of a node that does not run, and whose others are lost for good,
// that of the first node of a new cluster. What others had acknowledged and this one had not got
// yet is lost. Where it does not have everything Recover gives ErrIncomplete and changes nothing,
// unless incomplete says that the rest may be lost.
func Recover(dir string, incomplete bool) error { return storage.Recover(dir, incomplete) }

// DataReport is what CheckData looked at, and what is wrong with it.
type DataReport = storage.DataReport

// StateReport is the part of a DataReport on sessions and retained messages.
type StateReport = storage.StateReport

// DataProblem is one damage that CheckData found.
type DataProblem = storage.DataProblem

// CheckData reads everything in the data folder of a node that does not run, and says what is
// damaged. Nothing is changed. The error says why it could not look.
func CheckData(dir string) (*DataReport, error) { return storage.Check(dir) }
