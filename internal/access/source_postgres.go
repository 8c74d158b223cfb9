package access

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/pgurl"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// database reads users and ACL rules from PostgreSQL. It is safe for concurrent use.
type database struct {
	*remote
	o                     config.PostgreSQLAccess
	connect               *pgconn.Config
	users, superuser, acl *sqlQuery // nil if not configured

	mu     sync.Mutex
	idle   []*pgconn.PgConn
	closed bool
}

// sqlQuery is a query whose placeholders have become the parameters $1, $2 and so on.
type sqlQuery struct {
	setting, sql string
	parameters   []slot
}

// maxRows limits the rows of one result.
const maxRows = 10_000

var quotedPlaceholder = regexp.MustCompile(`'(\$\{[\w.-]+\})'|"(\$\{[\w.-]+\})"`)

func parseQuery(setting, text string, scope templateScope) (*sqlQuery, error) {
	if text == "" {
		return nil, nil
	}
	t, err := parseTemplate(quotedPlaceholder.ReplaceAllString(text, "$1$2"), scope)
	q := &sqlQuery{setting: setting, sql: t.texts[0], parameters: t.slots}
	for i := 1; i < len(t.texts) && err == nil; i++ {
		if strings.Count(q.sql, "'")%2 == 1 {
			err = errors.New("a placeholder is a bound parameter, and cannot be part of a string; join the two, as in 'dev-' || ${username}")
		}
		q.sql += "$" + strconv.Itoa(i) + t.texts[i]
	}
	if err != nil {
		return nil, fmt.Errorf("access.postgresql.%s: %w", setting, err)
	}
	return q, nil
}

// openDatabase is like openHTTPService. It does not connect, so a node can start during an outage.
func openDatabase(o config.PostgreSQLAccess, cache *answerCache, old *database) (d *database, err error) {
	if o.URL == "" {
		return nil, nil
	}
	d = &database{remote: newRemote("access.postgresql", cache, o.MaxConcurrency, o.Timeout), o: o}
	if d.connect, err = pgurl.Parse(string(o.URL)); err != nil {
		return nil, fmt.Errorf("access.postgresql.url: %w", err)
	}
	if o.PasswordFile != "" {
		if d.connect.Password, err = textfile.ReadSecret(o.PasswordFile); err != nil {
			return nil, fmt.Errorf("access.postgresql.password_file: %w", err)
		}
	}
	d.connect.RuntimeParams["client_encoding"] = "UTF8"
	d.connect.RuntimeParams["application_name"] = cmp.Or(d.connect.RuntimeParams["application_name"], "millrace")
	var errs [3]error
	d.users, errs[0] = parseQuery("user_query", o.UserQuery, atLogin)
	d.superuser, errs[1] = parseQuery("superuser_query", o.SuperuserQuery, atLogin)
	d.acl, errs[2] = parseQuery("acl_query", o.ACLQuery, afterLogin|ofAcc)
	if old != nil && old.o == o && old.connect.Password == d.connect.Password {
		old.mu.Lock()
		defer old.mu.Unlock()
		old.connect = d.connect // it has the current TLS files
		return old, nil
	}
	return d, errors.Join(errs[:]...)
}

// close closes the idle connections, and the others when their queries end.
func (d *database) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	d.closeIdle()
}

// closeIdle closes the idle connections. The caller must hold d.mu.
func (d *database) closeIdle() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, conn := range d.idle {
		_ = conn.Close(ctx) // the server may be gone
	}
	d.idle = nil
}

func (d *database) acquire(ctx context.Context) (conn *pgconn.PgConn, wasIdle bool, err error) {
	d.mu.Lock()
	connect := d.connect
	if last := len(d.idle) - 1; last >= 0 {
		conn, d.idle = d.idle[last], d.idle[:last]
	}
	d.mu.Unlock()
	if conn != nil {
		return conn, true, nil
	}
	conn, err = pgconn.ConnectConfig(ctx, connect)
	return conn, false, err
}

func (d *database) release(conn *pgconn.PgConn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	// If one connection has failed, the others have probably failed too.
	d.idle = append(d.idle, conn)
	if d.closed || conn.IsClosed() {
		d.closeIdle()
	}
}

// sqlRow maps column names to values, with "" for NULL. If there is only one column, its name is
// "".
type sqlRow = map[string]string

// errUnusableValue means that the database has rejected a client's value, such as a username that
// it cannot convert to a UUID. That is the client's fault, not an outage.
var errUnusableValue = errors.New("the database rejected a parameter")

// query runs q as an unnamed statement, which also works through PgBouncer.
func (d *database) query(ctx context.Context, q *sqlQuery, v *templateValues) (rows []sqlRow, err error) {
	values := make([][]byte, len(q.parameters))
	for i, p := range q.parameters {
		values[i] = []byte(p.value(v))
	}
	for retry := true; retry; {
		conn, wasIdle, failure := d.acquire(ctx)
		if failure != nil {
			return nil, failure
		}
		rows, err = readRows(conn.ExecParams(ctx, q.sql, values, nil, nil, nil))
		retry = wasIdle && conn.IsClosed() && ctx.Err() == nil
		d.release(conn)
	}
	if err != nil {
		return nil, classifyQueryError(fmt.Errorf("%s: %w", q.setting, err))
	}
	return rows, nil
}

// classifyQueryError separates the errors that depend on a client's values or rows from outages.
func classifyQueryError(err error) error {
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok || e.Position != 0: // a position refers to the query's text
		return err
	// The context names a parameter, such as $1, unless the value came from a row.
	case (e.Code == "22P02" || e.Code == "22003" || e.Code == "22P05") && strings.Contains(e.Where, "$"):
		return errUnusableValue
	// The classes are cardinality violation, data exception and error in a stored function.
	case strings.HasPrefix(e.Code, "21") || strings.HasPrefix(e.Code, "22") || strings.HasPrefix(e.Code, "P0"):
		return userDataFault(err)
	}
	return err
}

func userDataFault(err error) error { return requestFault{error: err, inUserData: true} }

func readRows(result *pgconn.ResultReader) (rows []sqlRow, err error) {
	for len(rows) <= maxRows && result.NextRow() {
		row, columns := sqlRow{}, result.FieldDescriptions()
		for i, value := range result.Values() {
			if len(columns) == 1 {
				row[""] = string(value)
			} else {
				row[columns[i].Name] = string(value)
			}
		}
		rows = append(rows, row)
	}
	_, err = result.Close()
	if err == nil && len(rows) > maxRows {
		err = userDataFault(fmt.Errorf("the result has more than %d rows", maxRows))
	}
	return rows, err
}

// aclRow is a row of acl_query.
type aclRow struct {
	Columns sqlRow          `json:"columns"` // nil if the query cannot use the client's values
	Actions rules.Operation `json:"actions"` // see rules.ParseRow
	Number  int             `json:"-"`       // starts at 1
}

// aclResult is the value of an answer from acl_query.
type aclResult struct {
	set     *rules.Set
	encoded json.RawMessage // the rows, or nil if they exceed maxStoredAnswerBytes
}

// readRules returns a client's ACL rules and their number.
func (d *database) readRules(ctx context.Context, v templateValues) (*aclResult, int, error) {
	all := []aclRow{}
	for _, kind := range []struct {
		acc    int
		action rules.Operation
	}{{accRead, rules.Receive}, {accWrite, rules.Publish}, {accSubscribe, rules.Subscribe}} {
		v.acc = kind.acc
		if !usesAcc(d.acl.parameters) {
			kind.action = rules.Publish | rules.Subscribe | rules.Receive
		}
		rows, err := d.query(ctx, d.acl, &v)
		if err != nil && err != errUnusableValue {
			return nil, 0, err
		} else if err != nil {
			all = append(all, aclRow{Actions: kind.action})
		}
		for i, row := range rows {
			all = append(all, aclRow{Columns: row, Actions: kind.action, Number: i + 1})
		}
		if !usesAcc(d.acl.parameters) {
			break
		}
	}
	list, err := parseRows(all, v.User)
	if err != nil {
		return nil, 0, userDataFault(err)
	}
	result := &aclResult{set: rules.New(list, nil)}
	if encoded, err := json.Marshal(all); err == nil && len(encoded) <= maxStoredAnswerBytes {
		result.encoded = encoded
	}
	return result, len(list), nil
}

func parseRows(rows []aclRow, user string) (list []*rules.Rule, err error) {
	for _, row := range rows {
		if row.Columns == nil {
			list = append(list, &rules.Rule{Actions: row.Actions, Place: "access.postgresql.acl_query, which cannot use this client's values,"})
			continue
		}
		more, err := rules.ParseRow(row.Columns, row.Actions, fmt.Sprintf("row %d of access.postgresql.acl_query", row.Number))
		if err != nil {
			return nil, fmt.Errorf("acl_query: row %d for user %q: %w", row.Number, user, err)
		}
		list = append(list, more...)
	}
	return list, nil
}
