package connector

import (
	"context"
	"net/url"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

func init() {
	kinds[config.KindPostgres] = kind{
		newDriver:      func(c *connector) driver { return &postgresDriver{c: c} },
		rowFormat:      func(*config.Connector) *rowFormat { return &tableRows },
		showAddress:    showDatabaseAddress,
		listHosts:      listHostParameter,
		hasSlowBatches: true,
	}
}

// postgresDriver is the driver of a PostgreSQL connector.
type postgresDriver struct {
	c                *connector
	rewritten, lost  atomic.Int64 // see ConnectorStatus
	lostAt, forkedAt atomic.Int64 // see ConnectorStatus
}

func (d *postgresDriver) newOpener(ps *partitionSender) sinkOpener {
	return &postgresWriter{driver: d, ps: ps}
}

func (d *postgresDriver) try(ctx context.Context) (string, error) { return d.c.tryPostgres(ctx) }

func (d *postgresDriver) addStatus(s *ConnectorStatus) {
	s.Rewritten = d.rewritten.Load()
	s.Lost = d.lost.Load()
	s.LostAt = d.lostAt.Load()
	s.ForkedAt = d.forkedAt.Load()
}

// showDatabaseAddress includes the name of the database, unless that looks like a parameter.
func showDatabaseAddress(_ config.URL, u *url.URL) string {
	if strings.Contains(u.Path, "=") {
		return u.Scheme + "://" + u.Host
	}
	return u.Scheme + "://" + u.Host + u.Path
}

func listHostParameter(u *url.URL) []string {
	if !u.Query().Has("host") {
		return nil
	}
	return strings.Split(u.Query().Get("host"), ",")
}

// postgresWriter opens the sinks of one sender, and keeps its checkpoint.
type postgresWriter struct {
	driver    *postgresDriver
	ps        *partitionSender
	written   writeRecord // guarded by the sender's mu
	verifying atomic.Bool // see postgresSink.verifyIfDue
}

var _ checkpointer = (*postgresWriter)(nil)

func (pw *postgresWriter) isVerifying() bool                   { return pw.verifying.Load() }
func (pw *postgresWriter) takeChange() *queues.GroupCheckpoint { return pw.written.takeChange() }
func (pw *postgresWriter) recordSent(offset uint64)            { pw.written.recordSent(offset) }
func (pw *postgresWriter) reset()                              { pw.written = writeRecord{} }

func (pw *postgresWriter) digest(topic, payload []byte, storedAt int64) int64 {
	return digestOf(topic, payload, storedAt)
}

func (pw *postgresWriter) verifyIfDue(ctx context.Context, s sink) error {
	return s.(*postgresSink).verifyIfDue(ctx)
}
