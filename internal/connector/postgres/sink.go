package postgres

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
)

// postgresSink writes each message to PostgreSQL exactly once. Each batch is one transaction:
//
//  1. Lock the partition's row in progressTable, verify it (see beginVerified), and read the
//     offsets that are already written.
//  2. Insert the rows of the messages that are not written yet, and record their offsets.
//  3. Commit, and then report the messages as sent.
//
// The lock serializes an old and a new leader. If the result of a commit is unknown, the offsets
// read in step 1 of the next attempt show whether it succeeded. The offsets are stored as a set,
// not as a single highest offset, because messages can arrive out of order: the queue delivers a
// delayed message after messages with higher offsets.
type postgresSink struct {
	conn       *postgresConn
	c          *connector
	w          driver.Sender
	writer     *postgresWriter
	statements map[*config.ConnectorRoute]*insertStatement
	// The encoding of a value depends on the type of its column. Each batch uses these fields to
	// check that the column types have not changed.
	tables      string // quoted names, separated by commas
	columnTypes string // result of listColumnTypesSQL when the statements were built

	verifiedAt time.Time // when the progress last agreed with the checkpoint, or zero
}

func (pw *postgresWriter) Open(ctx context.Context) (driver.Sink, error) {
	c, w := pw.c, pw.ps
	identity := fnv.New32a()
	fmt.Fprint(identity, c.Generation(), c.Name, w.Partition().Queue().ID, "/", w.Partition().Number)
	name := fmt.Sprintf("millrace %.40s %08x", c.Name, identity.Sum32())
	conn, err := c.connectPostgres(ctx, name)
	if err != nil {
		return nil, err
	}
	// End any database session that an earlier sender of this partition left in a transaction, for
	// example because it froze or lost its network in the middle of a statement. That session would
	// keep the lock on the partition's row in progressTable. If this user may not end the session,
	// a lock timeout reports the problem later.
	_, _ = conn.query(ctx, `
		SELECT pg_terminate_backend(pid) FROM pg_stat_activity
		WHERE application_name = $1 AND usename = current_user AND xact_start < now() - $2::int * interval '1 ms'`,
		name, fmt.Sprint(c.Settings.Timeout.Milliseconds()))
	s := &postgresSink{conn: conn, c: c, w: w, writer: pw}
	var tables []string
	for _, r := range w.Routes() {
		tables = append(tables, quoteTable(r.Topic))
	}
	s.tables = strings.Join(tables, ",")
	var types [][][]byte
	s.statements, err = conn.prepareTables(ctx, &c.Settings, w.Routes(), true)
	if err == nil {
		types, err = conn.query(ctx, listColumnTypesSQL, s.tables)
	}
	if err != nil {
		conn.disconnect()
		return nil, err
	}
	s.columnTypes = string(types[0][0])
	return s, nil
}

func (s *postgresSink) Window() int                 { return driver.MaxWindow }
func (s *postgresSink) Meter() progress.TrafficFunc { return s.conn.traffic.Traffic }
func (s *postgresSink) Ended() <-chan struct{}      { return nil } // failures surface in send
func (s *postgresSink) Err() error                  { return nil }
func (s *postgresSink) Close()                      { s.conn.disconnect() }

// rowError is an error that the server returned for the rows of a transaction.
type rowError struct {
	error
	// At most one of these is true. If neither is, the cause is unknown.
	isRejection bool // the content of a row is invalid
	isTransient bool // the server lacks time or resources
	// lacksPartition is true if the table has no partition for a row. Either the row has a wrong
	// value, such as a time in 1970, or the partition for all new rows is missing.
	lacksPartition bool
}

// Send implements driver.Sink.
func (s *postgresSink) Send(ctx context.Context, list []*driver.Outgoing) error {
	rejections, err := s.write(ctx, list, s.beginVerified)
	if failure, ok := errors.AsType[*rowError](err); ok {
		return &driver.RequestError{Err: err, Messages: list, IsTransient: failure.isTransient, IsOfRoute: failure.lacksPartition}
	} else if errors.Is(err, driver.ErrNotLeader) {
		return err
	} else if err != nil {
		return &driver.OutageError{Err: err}
	}
	results := make([]driver.SendResult, len(list))
	for i, m := range list {
		results[i] = driver.SendResult{Index: m.Index, Err: rejections[m.Offset]}
	}
	s.w.Report(results, nil)
	return nil
}

// beginFunc starts a transaction and locks the partition's progress.
type beginFunc func(context.Context) (*batchTransaction, error)

// write writes the messages in one transaction, and returns the rejections by offset. If the
// database refuses a row, write tries again, one message at a time. After a *rowError, nothing is
// written and the connection is still usable.
func (s *postgresSink) write(ctx context.Context, list []*driver.Outgoing, begin beginFunc) (rejections map[uint64]error, err error) {
	t, err := begin(ctx)
	if err != nil {
		return nil, err
	}
	t.fresh = t.selectFresh(list)
	err = s.commit(ctx, t, s.groupRows(t.fresh))
	if failure, ok := errors.AsType[*rowError](err); ok && !failure.isTransient {
		s.w.RecordActivity()
		err = s.rollBack(ctx)
		if err == nil {
			t, err = begin(ctx)
		}
		if err == nil {
			t.fresh = t.selectFresh(list)
			rejections, err = s.writeSeparately(ctx, t)
		}
	}
	if _, ok := errors.AsType[*rowError](err); ok && s.rollBack(ctx) != nil {
		err = errors.New(err.Error()) // the server has closed the connection
	}
	return rejections, err
}

func (s *postgresSink) rollBack(ctx context.Context) error {
	return s.conn.Exec(ctx, "ROLLBACK").Close()
}

// WriteNothing implements driver.EmptyWriter.
func (s *postgresSink) WriteNothing(ctx context.Context) error {
	_, err := s.lockProgress(ctx)
	if err == nil {
		err = s.conn.insertNothing(ctx, s.statements)
	}
	if err == nil {
		err = s.rollBack(ctx)
	}
	if err != nil {
		return &driver.OutageError{Err: err}
	}
	return nil
}

// writeSeparately writes t.fresh with a savepoint for each message, and returns the rejections by
// offset. All messages are pipelined, so the number of round trips does not depend on the number of
// rejections. An error of unknown cause is a rejection if another message was written. A
// missing partition is one if a newer message of the same route was.
func (s *postgresSink) writeSeparately(ctx context.Context, t *batchTransaction) (map[uint64]error, error) {
	if err := s.conn.insertNothing(ctx, s.statements); err != nil {
		return nil, err
	}
	pipeline := s.conn.StartPipeline(ctx)
	sendAndSync := func(statements ...string) {
		for _, sql := range statements {
			pipeline.SendQueryParams(sql, nil, nil, nil, nil)
		}
		pipeline.SendPipelineSync()
	}
	sendAndSync("SET CONSTRAINTS ALL IMMEDIATE", "SAVEPOINT message")
	for _, m := range t.fresh {
		// If the insert succeeds, the savepoint moves to after it, and the ROLLBACK TO has no
		// effect. If the insert fails, the server skips all statements up to the next pipeline
		// sync. The savepoint then stays before this message, and ROLLBACK TO undoes only the
		// failed insert.
		g := rowGroup{s.statements[m.Route], m.Rows}
		pipeline.SendQueryParams(g.statement.sql, g.encodeArrays(), nil, binaryFormat, nil)
		sendAndSync("RELEASE message", "SAVEPOINT message")
		sendAndSync("ROLLBACK TO message")
	}
	rejections, err := map[uint64]error{}, pipeline.Flush()
	if err == nil {
		err = readUntilSync(pipeline)
	}
	var unknown error
	unplaced := map[*config.ConnectorRoute]error{} // since the route's last success
	for i := 0; err == nil && i < len(t.fresh); i++ {
		m := t.fresh[i]
		if err = readUntilSync(pipeline); err != nil {
			statement := s.statements[m.Route]
			err = classifyWriteError(fmt.Errorf("table %s: %w", statement.table, err), statement)
		}
		if failure, ok := errors.AsType[*rowError](err); ok && !failure.isTransient {
			rejections[m.Offset], err = failure, nil
			if !failure.isRejection {
				unknown = failure
			}
			if failure.lacksPartition {
				unplaced[m.Route] = failure
			}
		} else if err == nil {
			delete(unplaced, m.Route)
		}
		if err == nil {
			err = readUntilSync(pipeline)
		}
	}
	if closeErr := pipeline.Close(); err != nil || closeErr != nil {
		return nil, cmp.Or(err, closeErr)
	}
	for _, failure := range unplaced {
		return nil, failure
	}
	// Do not record a rejected message as written. If dead-lettering it fails, the queue delivers
	// the message again, and it would then be skipped as a duplicate.
	t.fresh = slices.DeleteFunc(t.fresh, func(m *driver.Outgoing) bool { return rejections[m.Offset] != nil })
	if unknown != nil && len(t.fresh) == 0 {
		return nil, unknown
	}
	return rejections, s.commit(ctx, t, nil)
}

// readUntilSync discards the pipeline's results up to the next sync point, and returns the first
// error.
func readUntilSync(pipeline *pgconn.Pipeline) (first error) {
	for {
		result, err := pipeline.GetResults()
		if reader, ok := result.(*pgconn.ResultReader); ok && err == nil {
			_, err = reader.Close()
		}
		_, fromServer := errors.AsType[*pgconn.PgError](err)
		_, synced := result.(*pgconn.PipelineSync)
		first = cmp.Or(first, err)
		if synced || err != nil && !fromServer {
			return first
		} else if result == nil && err == nil {
			return cmp.Or(first, io.ErrUnexpectedEOF)
		}
	}
}

const (
	// configureTransactionSQL overrides any server setting that would acknowledge a commit before
	// it is on disk. It also limits how long the transaction waits for a lock, and how long an idle
	// client can hold one.
	configureTransactionSQL = `SELECT set_config('lock_timeout', $1, true), set_config('idle_in_transaction_session_timeout', $2, true),
		set_config('synchronous_commit', replace(current_setting('synchronous_commit'), 'off', 'on'), true)`
	lockProgressSQL    = "INSERT INTO " + progressTable + " (source) VALUES ($1) ON CONFLICT (source) DO UPDATE SET source = excluded.source RETURNING done, written, last_offset, last_digest"
	countWrittenSQL    = "SELECT coalesce(max(written), 0) FROM " + progressTable + " WHERE source = $1"
	listColumnTypesSQL = `SELECT string_agg(attname || ':' || atttypid, ',' ORDER BY attrelid, attnum) FROM pg_attribute
		WHERE attrelid = ANY (ARRAY(SELECT to_regclass(t)::oid FROM unnest(string_to_array($1, ',')) t))`
	saveProgressSQL = "UPDATE " + progressTable + " SET done = done + $2, written = $3, last_offset = $4, last_digest = $5 WHERE source = $1"
)

// binaryFormat selects the binary format for all parameters of a statement.
var binaryFormat = []int16{1}

// batchTransaction is an open transaction that holds the lock on a partition's progress.
type batchTransaction struct {
	writeProgress
	floor uint64             // the offsets below it are recorded as done
	fresh []*driver.Outgoing // messages that the database does not have yet
	// maxWritten is nonzero while lost messages are rewritten. It limits the recorded count, so
	// that an interrupted repair continues.
	maxWritten uint64
}

// lockProgress implements beginFunc, without verifying the progress.
func (s *postgresSink) lockProgress(ctx context.Context) (*batchTransaction, error) {
	timeout := s.c.Settings.Timeout.Milliseconds()
	begin := new(pgconn.Batch)
	begin.ExecParams("BEGIN ISOLATION LEVEL READ COMMITTED", nil, nil, nil, nil)
	begin.ExecParams(configureTransactionSQL, encodeParameters(fmt.Sprint(timeout*3/4), fmt.Sprint(timeout<<driver.MaxTimeoutDoublings)), nil, nil, nil)
	begin.ExecParams(lockProgressSQL, encodeParameters(s.source()), nil, nil, nil)
	begin.ExecParams(listColumnTypesSQL, encodeParameters(s.tables), nil, nil, nil)
	results, err := s.conn.ExecBatch(ctx, begin).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("table %s: %w", progressTable, err)
	} else if string(results[3].Rows[0][0]) != s.columnTypes {
		return nil, errors.New("the columns of a table have changed; reconnecting to read them again")
	}
	t := new(batchTransaction)
	t.writeProgress, err = decodeProgress(results[2].Rows)
	return t, err
}

// commit records t.fresh as written, inserts the given rows and commits.
func (s *postgresSink) commit(ctx context.Context, t *batchTransaction, groups []*rowGroup) error {
	// Also record all offsets below t.floor. Those messages are settled, and one range for all of
	// them keeps the set of ranges small. The set must not change unless the count does, because
	// another writer would not notice.
	if len(t.fresh) == 0 {
		t.floor = 0
	}
	added := appendOffsetRanges(fmt.Appendf(nil, "{[0,%d)", t.floor), t.fresh)
	t.written += uint64(len(t.fresh))
	if t.maxWritten > 0 {
		t.written = min(t.written, t.maxWritten-1)
	} else if n := len(t.fresh); n > 0 {
		t.lastOffset, t.lastDigest = t.fresh[n-1].Offset, t.fresh[n-1].Digest
	}
	write := new(pgconn.Batch)
	write.ExecParams(saveProgressSQL, encodeParameters(s.source(), string(added)+"}", fmt.Sprint(t.written), fmt.Sprint(t.lastOffset), fmt.Sprint(t.lastDigest)), nil, nil, nil)
	steps := []*insertStatement{nil}
	for _, g := range groups {
		write.ExecParams(g.statement.sql, g.encodeArrays(), nil, binaryFormat, nil)
		steps = append(steps, g.statement)
	}
	write.ExecParams("COMMIT", nil, nil, nil, nil)
	reader, succeeded := s.conn.ExecBatch(ctx, write), 0
	for reader.NextResult() {
		if _, err := reader.ResultReader().Close(); err == nil {
			succeeded++
		}
	}
	switch err := reader.Close(); {
	case err == nil:
		if t.maxWritten == 0 {
			s.writer.recordWritten(t.written)
		}
		return nil
	case succeeded == 0:
		return fmt.Errorf("table %s: %w", progressTable, err)
	case succeeded < len(steps):
		return classifyWriteError(fmt.Errorf("table %s: %w", steps[succeeded].table, err), steps[succeeded])
	default: // a deferred constraint can fail the commit
		return classifyWriteError(err, nil)
	}
}

// classifyWriteError returns a *rowError if the server sent err, classified according
// to https://www.postgresql.org/docs/current/errcodes-appendix.html. s may be nil.
func classifyWriteError(err error, s *insertStatement) error {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || len(e.Code) != 5 {
		return err
	}
	if e.Detail != "" {
		err = fmt.Errorf("%w: %.200s", err, e.Detail)
	}
	const notNullViolation, checkViolation, raiseException, insufficientPrivilege = "23502", "23514", "P0001", "42501"
	if e.Code == notNullViolation && s != nil && !slices.Contains(s.names, e.ColumnName) {
		// A trigger or a generated column may derive the value from some rows but not from others.
		return &rowError{error: fmt.Errorf("the route has no value for a required column: %w", err)}
	}
	// A CHECK constraint has the same code, but comes from another routine.
	if e.Code == checkViolation && e.Routine == "ExecFindPartition" {
		return &rowError{error: err, lacksPartition: true}
	}
	// A row-level security policy rejects a single row with the same error code as a missing
	// privilege. The name of the server routine distinguishes the two.
	violatesPolicy := e.Code == insufficientPrivilege && e.Routine == "ExecWithCheckOptions"
	// These SQLSTATE classes are data exception (22), integrity constraint violation (23), WITH
	// CHECK OPTION violation (44) and limit exceeded (54).
	isRejection := slices.Contains([]string{"22", "23", "44", "54"}, e.Code[:2]) || e.Code == raiseException || violatesPolicy
	// These are connection exception (08), transaction rollback (40), insufficient resources (53),
	// object not in prerequisite state (55), operator intervention (57) and system error (58).
	return &rowError{error: err, isRejection: isRejection, isTransient: slices.Contains([]string{"08", "40", "53", "55", "57", "58"}, e.Code[:2])}
}

// appendOffsetRanges appends the offsets of the messages as ranges, each after a comma.
func appendOffsetRanges(dst []byte, list []*driver.Outgoing) []byte {
	for len(list) > 0 {
		n := 1
		for n < len(list) && list[n].Offset == list[0].Offset+uint64(n) {
			n++
		}
		dst, list = fmt.Appendf(dst, ",[%d,%d]", list[0].Offset, list[n-1].Offset), list[n:]
	}
	return dst
}

// rowGroup holds the rows for one execution of a statement.
type rowGroup struct {
	statement *insertStatement
	rows      []transform.Row
}

// groupRows groups the rows of the messages by statement. Grouping can reorder rows, but it
// preserves the order of two rows for the same table if either one is an upsert.
func (s *postgresSink) groupRows(list []*driver.Outgoing) (groups []*rowGroup) {
	for _, m := range list {
		statement, into := s.statements[m.Route], (*rowGroup)(nil)
		for _, g := range slices.Backward(groups) {
			if g.statement == statement {
				into = g
			}
			if into != nil || g.statement.table == statement.table && (g.statement.upserts || statement.upserts) {
				break
			}
		}
		if into == nil {
			into = &rowGroup{statement: statement}
			groups = append(groups, into)
		}
		into.rows = append(into.rows, m.Rows...)
	}
	return groups
}

// encodeArrays returns each column as a text[] value in PostgreSQL's binary format, in which the
// elements need no escaping.
func (g *rowGroup) encodeArrays() [][]byte {
	const textOID, null = 25, math.MaxUint32
	arrays := make([][]byte, len(g.statement.columns))
	for i, column := range g.statement.columns {
		b := make([]byte, 0, 20+32*len(g.rows))
		// Write the array header: the number of dimensions, a flag that allows nulls, the element
		// type, the length and the lower bound.
		for _, field := range []uint32{1, 1, textOID, uint32(len(g.rows)), 1} {
			b = binary.BigEndian.AppendUint32(b, field)
		}
		for _, row := range g.rows {
			b = binary.BigEndian.AppendUint32(b, null)
			if start := len(b); row[i] != nil {
				b = appendColumnValue(b, column, row[i])
				binary.BigEndian.PutUint32(b[start-4:], uint32(len(b)-start))
			}
		}
		arrays[i] = b
	}
	return arrays
}

var arrayItemEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// appendColumnValue appends a value other than nil in the input syntax of the column's type.
func appendColumnValue(dst []byte, column tableColumn, value any) []byte {
	var items []json.RawMessage
	switch text, isJSON := value.(transform.JSON); {
	case column.sqlType == "jsonb" || column.sqlType == "json":
		return transform.AppendJSON(dst, value)
	case column.sqlType == "bytea":
		if _, isBytes := value.([]byte); !isBytes {
			value = transform.AppendText(nil, value)
		}
	case column.isArray && isJSON && json.Unmarshal([]byte(text), &items) == nil:
		dst = append(dst, '{')
		for i, item := range items {
			if i > 0 {
				dst = append(dst, ',')
			}
			element := string(item)
			if element == "null" {
				dst = append(dst, "NULL"...)
				continue
			} else if !strings.HasPrefix(column.sqlType, "json") {
				_ = json.Unmarshal(item, &element) // only a string changes
			}
			dst = append(append(append(dst, '"'), arrayItemEscaper.Replace(element)...), '"')
		}
		return append(dst, '}')
	}
	return transform.AppendText(dst, value)
}
