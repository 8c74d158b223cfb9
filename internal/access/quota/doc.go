// Package quota limits the connections, rates and sessions of clients, users and tenants.
package quota
