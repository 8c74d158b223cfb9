package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/platform/pgurl"
)

// postgresConn is a connection to PostgreSQL. It uses only unnamed prepared statements, and any
// setting that it changes lasts only until the end of the transaction.
type postgresConn struct {
	*pgconn.PgConn
	traffic progress.Meter
}

// connectPostgres connects to the connector's database. name identifies the connection in
// pg_stat_activity.
func (c *connector) connectPostgres(ctx context.Context, name string) (*postgresConn, error) {
	address := string(c.Settings.URL)
	if u, err := url.Parse(address); err == nil && c.Settings.Username != "" {
		u.User = url.User(c.Settings.Username)
		address = u.String()
	}
	o, err := pgurl.Parse(address)
	if err != nil {
		return nil, err
	}
	if c.Settings.PasswordFile != "" {
		if o.Password, err = c.ReadPassword(); err != nil {
			return nil, err
		}
	}
	if c.Settings.TLS != (config.ConnectorTLS{}) {
		if err := c.requireVerifiedTLS(o); err != nil {
			return nil, err
		}
	}
	conn := new(postgresConn)
	o.DialFunc = conn.traffic.Dial
	// This timeout applies to each host.
	o.ConnectTimeout = cmp.Or(o.ConnectTimeout, c.Settings.Timeout)
	o.RuntimeParams["application_name"], o.RuntimeParams["client_encoding"] = name, "UTF8"
	if conn.PgConn, err = pgconn.ConnectConfig(ctx, o); err != nil {
		return nil, summarizeConnectError(err)
	}
	return conn, nil
}

// summarizeConnectError reduces an error that lists every attempt, with and without TLS and for
// each address, to one line. A response of the server takes precedence over a network error.
func summarizeConnectError(err error) error {
	if response, ok := errors.AsType[*pgconn.PgError](err); ok {
		return response
	}
	lines := strings.Split(err.Error(), "\n")
	if dial, ok := errors.AsType[*net.OpError](err); ok && strings.HasSuffix(lines[len(lines)-1], dial.Error()) {
		return dial
	}
	return errors.New(strings.Join(strings.Fields(strings.Join(slices.Compact(lines), " ")), " "))
}

// requireVerifiedTLS applies the connector's tls section to each host in o.
func (c *connector) requireVerifiedTLS(o *pgconn.Config) error {
	t, err := c.TLSConfig()
	if err != nil {
		return err
	}
	for _, f := range o.Fallbacks {
		f.TLSConfig = t.Clone()
		f.TLSConfig.ServerName = f.Host
	}
	t.ServerName, o.TLSConfig = o.Host, t
	return nil
}

// query runs a statement with text parameters, and returns its rows.
func (conn *postgresConn) query(ctx context.Context, sql string, parameters ...string) ([][][]byte, error) {
	result := conn.ExecParams(ctx, sql, encodeParameters(parameters...), nil, nil, nil).Read()
	return result.Rows, result.Err
}

func encodeParameters(parameters ...string) (list [][]byte) {
	for _, p := range parameters {
		list = append(list, []byte(p))
	}
	return list
}

// disconnect closes the connection without waiting for the server, which rolls back any
// transaction.
func (conn *postgresConn) disconnect() {
	ctx, cancel := context.WithTimeout(context.Background(), driver.MinBackoff)
	defer cancel()
	_ = conn.Close(ctx) // the socket is closed even after an error
}

// quoteIdentifier returns name as an SQL identifier.
func quoteIdentifier(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// quoteTable returns TABLE or SCHEMA.TABLE as an SQL name.
func quoteTable(name string) string { return strings.ReplaceAll(quoteIdentifier(name), ".", `"."`) }

// Definitions of the tables that a connector creates.
const (
	progressTable        = "millrace_progress"
	progressDefinition   = "(source text PRIMARY KEY, done int8multirange NOT NULL DEFAULT '{}', written bigint NOT NULL DEFAULT 0, last_offset bigint NOT NULL DEFAULT 0, last_digest bigint NOT NULL DEFAULT 0)"
	messagesDefinition   = "(time timestamptz NOT NULL, topic text NOT NULL, payload jsonb, raw bytea)"
	minPostgresVersion   = 14                    // introduced multiranges
	createTableLockValue = "7883951835839357797" // "millrace" as an integer
)

// tableColumn describes a column of an existing table.
type tableColumn struct {
	// sqlType is the type to which values are cast. It is the column's base type, without any SQL
	// domain or modifier such as a length. Modifiers are removed because a cast to varchar(3) would
	// silently truncate a long value, whereas assigning that value to the column causes an error.
	sqlType string
	isArray bool
}

// describeTable returns the columns of a table by name. The result is empty if the table is
// missing.
func (conn *postgresConn) describeTable(ctx context.Context, table string) (map[string]tableColumn, error) {
	rows, err := conn.query(ctx, `
		SELECT a.attname, format_type(CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.oid END, -1), t.typcategory = 'A'
		FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
		WHERE a.attrelid = to_regclass($1) AND a.attnum > 0 AND NOT a.attisdropped`, quoteTable(table))
	columns := map[string]tableColumn{}
	for _, row := range rows {
		columns[string(row[0])] = tableColumn{string(row[1]), string(row[2]) == "t"}
	}
	return columns, err
}

// ensureTable is like describeTable, but first creates the table if it is missing. If commit is
// false, the transaction that creates the table is left open, so that the caller can test the
// creation and then roll it back.
func (conn *postgresConn) ensureTable(ctx context.Context, table, definition string, commit bool) (map[string]tableColumn, error) {
	columns, err := conn.describeTable(ctx, table)
	if err != nil || len(columns) > 0 {
		return columns, err
	}
	create := "CREATE TABLE IF NOT EXISTS " + quoteTable(table) + " " + definition
	// Take an advisory lock first. Otherwise connections that create the table at the same time
	// could fail with a unique violation, despite IF NOT EXISTS.
	sql := "BEGIN; SELECT pg_advisory_xact_lock(" + createTableLockValue + "); " + create
	if commit {
		sql += "; COMMIT"
	}
	if err := conn.Exec(ctx, sql).Close(); err != nil {
		return nil, fmt.Errorf("cannot create table %s: %w; grant CREATE on the schema, or run: %s", table, err, create)
	}
	return conn.describeTable(ctx, table)
}

// insertStatement writes the rows of one route. It takes one text array per column, so that the
// server converts and checks all values.
type insertStatement struct {
	table   string
	sql     string
	names   []string
	columns []tableColumn // parallel to names
	upserts bool
}

// prepareTables checks the server and the tables of the routes, creates the connector's own tables,
// and returns a statement for each route. The commit argument is passed to ensureTable.
func (conn *postgresConn) prepareTables(ctx context.Context, o *config.Connector, routes []config.ConnectorRoute, commit bool) (map[*config.ConnectorRoute]*insertStatement, error) {
	version, major := conn.ParameterStatus("server_version"), 0
	if _, err := fmt.Sscanf(version, "%d", &major); err == nil && major < minPostgresVersion {
		return nil, fmt.Errorf("the server runs PostgreSQL %s, but version %d or later is required", version, minPostgresVersion)
	}
	if _, err := conn.ensureTable(ctx, progressTable, progressDefinition, commit); err != nil {
		return nil, err
	}
	statements := map[*config.ConnectorRoute]*insertStatement{}
	for i := range routes {
		r := &routes[i]
		existing, err := conn.describeTable(ctx, r.Topic)
		if err == nil && !driver.HasColumns(r) {
			existing, err = conn.ensureTable(ctx, r.Topic, messagesDefinition, commit)
		}
		if err != nil {
			return nil, err
		} else if len(existing) == 0 {
			return nil, fmt.Errorf("table %s does not exist; create it, for example with the statement that `millrace connector preview` suggests", r.Topic)
		}
		s := &insertStatement{table: r.Topic}
		for _, c := range driver.RowFormatOf(o).ListColumns(r) {
			column, ok := existing[c.Name]
			if !ok {
				return nil, fmt.Errorf("table %s has no column %q; add it to the table, or change the route's columns", r.Topic, c.Name)
			}
			s.names, s.columns = append(s.names, c.Name), append(s.columns, column)
		}
		var key []string
		if r.Transform != nil {
			key = r.Transform.Key
		}
		s.sql, s.upserts, statements[r] = s.buildSQL(key), len(key) > 0, s
	}
	return statements, nil
}

// buildSQL returns the text of the statement. It is an upsert if key names any columns.
func (s *insertStatement) buildSQL(key []string) string {
	var names, values, arrays, aliases, keyNames, keyValues, updates []string
	for i, name := range s.names {
		quoted, alias := quoteIdentifier(name), fmt.Sprint("c", i)
		value := alias + "::" + s.columns[i].sqlType
		names, values = append(names, quoted), append(values, value)
		arrays, aliases = append(arrays, fmt.Sprintf("$%d::text[]", i+1)), append(aliases, alias)
		if slices.Contains(key, name) {
			keyNames, keyValues = append(keyNames, quoted), append(keyValues, "(u."+value+")")
		} else {
			updates = append(updates, quoted+" = excluded."+quoted)
		}
	}
	join := func(list []string) string { return strings.Join(list, ", ") }
	insert := fmt.Sprintf("INSERT INTO %s (%s) SELECT", quoteTable(s.table), join(names))
	source := fmt.Sprintf("%s FROM unnest(%s) WITH ORDINALITY AS u(%s, n)", join(values), join(arrays), join(aliases))
	if len(key) == 0 {
		return insert + " " + source
	}
	action := "NOTHING"
	if len(updates) > 0 {
		action = "UPDATE SET " + join(updates)
	}
	// An upsert cannot update the same row twice in one statement, so DISTINCT ON keeps only the
	// last row for each key.
	return fmt.Sprintf("%s DISTINCT ON (%s) %s ORDER BY %[2]s, u.n DESC ON CONFLICT (%[4]s) DO %s", insert, join(keyValues), source, join(keyNames), action)
}

// insertNothing runs each statement without rows.
func (conn *postgresConn) insertNothing(ctx context.Context, statements map[*config.ConnectorRoute]*insertStatement) error {
	for _, s := range statements {
		if _, err := conn.query(ctx, s.sql, slices.Repeat([]string{"{}"}, len(s.columns))...); err != nil {
			return fmt.Errorf("table %s: %w", s.table, err)
		}
	}
	return nil
}

// checkRequiredColumns returns an error if the table has a NOT NULL column that gets no value from
// the statement or from a default, and no row-level BEFORE INSERT trigger that could set it.
func (conn *postgresConn) checkRequiredColumns(ctx context.Context, s *insertStatement) error {
	rows, err := conn.query(ctx, `
		SELECT attname FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
		WHERE attrelid = to_regclass($1) AND attnum > 0 AND attnotnull AND NOT atthasdef AND attidentity = '' AND t.typdefault IS NULL
		AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND tgtype & 7 = 7)`, quoteTable(s.table))
	for _, row := range rows {
		if !slices.Contains(s.names, string(row[0])) {
			return fmt.Errorf("table %s: the route has no value for the required column %q; add it to the route's columns, or give it a default", s.table, row[0])
		}
	}
	return err
}

// Try checks the tables, the permissions and the key of each route, by running its
// statement without rows in a transaction that is rolled back.
func (c *connector) Try(ctx context.Context) (string, error) {
	conn, err := c.connectPostgres(ctx, "millrace test")
	if err != nil {
		return "", err
	}
	defer conn.disconnect()
	statements, err := conn.prepareTables(ctx, &c.Settings, c.Settings.OutRoutes(), false)
	if err == nil {
		err = conn.Exec(ctx, "BEGIN").Close()
	}
	if err != nil {
		return "", err
	}
	if _, err := conn.query(ctx, lockProgressSQL, "test"); err != nil {
		return "", fmt.Errorf("table %s: %w", progressTable, err)
	}
	if err := conn.insertNothing(ctx, statements); err != nil {
		return "", err
	}
	for _, s := range statements {
		if err := conn.checkRequiredColumns(ctx, s); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("PostgreSQL %s accepts writes to the tables of all routes; the test wrote no rows", conn.ParameterStatus("server_version")), nil
}
