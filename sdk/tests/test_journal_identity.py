"""The identities of PostgreSQL, Aurora and MariaDB, and short pins, for every client."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pymysql
import pytest
from databases import Relay, Servers, connect, query
from harness import wait_for
from journal_harness import Application, Control, RequiredRequest, create_database, needs_database

OPEN = {"fails": {"sent:charge": 500}}
UNSTARTED = "incomplete; unstarted"
WAL_LEVEL = "wal_level must be set to 'logical'"
# Each database has a catalog of its own, so this leaves the server's other databases alone.
AURORA = """
    CREATE TABLE refusal (message text);
    ALTER FUNCTION pg_catalog.pg_current_wal_lsn RENAME TO real_lsn;
    CREATE FUNCTION pg_catalog.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE plpgsql AS $$
    BEGIN
        IF EXISTS (SELECT FROM refusal) THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = (SELECT message FROM refusal);
        END IF;
        RETURN real_lsn();
    END $$
"""
# The identifier begins with the time of `initdb`, and has its sign bit set from 2038.
NEGATIVE_SYSTEM = """
    ALTER FUNCTION pg_catalog.pg_control_system RENAME TO real_system;
    CREATE FUNCTION pg_catalog.pg_control_system(OUT system_identifier bigint, OUT unused int)
    LANGUAGE sql AS 'SELECT -abs(system_identifier), 0 FROM real_system()'
"""
RELEASED_IDENTITY = """
    SELECT CONCAT_WS('-', token, /*!50700 @@server_uuid, */ /*M! @@server_id, */
        LEFT(SHA2(DATABASE(), 256), 8)) FROM oncegate_database
"""
ON_MARIADB = ["threads-sqlalchemy", "typescript-mysql2", "go-gorm", "java-spring"]


def refuse_timeline(database, message):
    query(database, "DELETE FROM refusal")
    if message:
        query(database, f"INSERT INTO refusal VALUES ($${message}$$)")


@pytest.mark.compact
@pytest.mark.sampled
def test_aurora_needs_no_timeline(app, databases, control):
    needs_database(app, "postgresql")
    database = create_database(databases, app.variant)
    query(database, AURORA)
    with closing(Application(app.variant, database, control)) as aurora:
        aurora.database = database
        earlier = RequiredRequest(aurora, control, "always").repin()
        assert earlier.pin.count("-") == 4

        for message in (WAL_LEVEL, "Function pg_walfile_name() is not supported for Aurora"):
            refuse_timeline(database, message)
            request = RequiredRequest(aurora, control, "ordinary").repin()
            assert request.pin == earlier.pin.rpartition("-")[0]
            assert earlier.send() == request.marked("wrong-database")
            assert request.enter("existing").send() == request.marked("missing")
            assert request.enter("ordinary").send(**OPEN) == request.marked("incomplete")
            request.enter("existing").finish()

        # The request keeps its database if a change of settings ends the refusal.
        refuse_timeline(database, None)
        request.finish()

        refuse_timeline(database, "recovery is in progress")
        assert earlier.send() == RequiredRequest(aurora, control, "always").send() == UNSTARTED
        assert earlier.calls == []


@pytest.mark.compact
def test_a_pin_of_0_6_keeps_its_database(app, control):
    needs_database(app, "mysql")
    request = RequiredRequest(app, control, "ordinary").repin()
    [(request.pin,)] = query(app.database, RELEASED_IDENTITY)
    assert request.send(**OPEN) == request.marked("incomplete")
    request.enter("existing").finish()


@pytest.fixture(scope="module")
def other_servers():
    with Servers() as servers:
        yield servers


def load_dump(source, servers):
    """Copies a database as mariadb-dump does, under the same name."""
    target = servers.create("mariadb", urlsplit(source).path[1:])
    with closing(connect(target)) as connection, connection.cursor() as cursor:
        for (table,) in query(source, "SHOW TABLES"):
            cursor.execute(query(source, f"SHOW CREATE TABLE {table}")[0][1])
            for row in query(source, f"SELECT * FROM {table}"):
                cursor.execute(f"INSERT INTO {table} VALUES %s", [row])
        connection.commit()
    return target


@pytest.mark.parametrize("variant", [f"{it}-mariadb" for it in ON_MARIADB])
def test_mariadb_keeps_its_identity_in_a_restart_but_not_in_a_dump(
    variant, databases, other_servers, control
):
    first = create_database(databases, variant)
    with (
        closing(Relay()) as relay,
        closing(Application(variant, relay.in_front_of(first), control)) as app,
    ):
        app.database = first
        paid = RequiredRequest(app, control, "always").repin()
        second = load_dump(first, other_servers)
        paid.finish()

        app.database = second
        relay.switch(urlsplit(second).port)
        wait_for(lambda: paid.send() != UNSTARTED)
        assert paid.response.headers["idempotency-journal"].startswith("wrong-database")
        assert len(paid.calls) == 3

        # Only a request that may have run keeps a short pin.
        released = RequiredRequest(app, control, "always")
        [(released.pin,)] = query(second, RELEASED_IDENTITY)
        wait_for(lambda: released.send(released.header(extra="; movable")) != UNSTARTED)
        assert released.response.headers["idempotency-journal"].startswith("wrong-database")
        wait_for(lambda: released.send() == released.marked("complete"))

        request = RequiredRequest(app, control, "always").repin()
        assert request.send(**OPEN) == request.marked("incomplete")
        other_servers.restart(second)
        relay.switch(urlsplit(second).port)
        wait_for(lambda: request.send() not in (UNSTARTED, request.marked("incomplete")))
        request.finish()


@pytest.mark.parametrize("variant", [f"{it}-mariadb" for it in ON_MARIADB])
def test_mariadb_has_one_identity_after_maintenance(
    variant: str, databases: Servers, control: Control
) -> None:
    database = create_database(databases, variant)
    [(directory,)] = query(database, "SELECT CONCAT(@@datadir, DATABASE())")
    file = Path(directory, "oncegate_database.frm")

    def has_changed_since(second: int) -> bool:
        file.chmod(0o660)
        return int(file.stat().st_ctime) > second

    with closing(Application(variant, database, control)) as app:
        app.database = database
        earlier = RequiredRequest(app, control, "always").repin()
        created = int(file.stat().st_ctime)
        wait_for(lambda: has_changed_since(created))

        # The payment begins on handles from before the change, and ends on new ones.
        request = RequiredRequest(app, control, "always").repin()
        assert request.send(**OPEN) == request.marked("incomplete")
        query(database, "FLUSH TABLES oncegate_database")
        request.finish()
        assert earlier.send() == request.marked("wrong-database")

        query(database, "OPTIMIZE TABLE oncegate_database")
        RequiredRequest(app, control, "always").repin().finish()


@contextmanager
def unwritable(directory: Path) -> Iterator[None]:
    directory.chmod(0o500)
    try:
        yield
    finally:
        directory.chmod(0o700)


@contextmanager
def full(directory: Path) -> Iterator[None]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "none", directory], check=True)
    try:
        (directory / "filler").write_bytes(bytes(64 << 10))
        yield
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


@pytest.mark.parametrize("variant", [f"{it}-mariadb" for it in ON_MARIADB])
def test_mariadb_serves_and_checks_pins_without_temporary_files(
    variant: str, other_servers: Servers, control: Control
) -> None:
    database = create_database(other_servers, variant)
    [(directory,)] = query(database, "SELECT @@tmpdir")

    with closing(Application(variant, database, control)) as app:
        app.database = database
        # Only root can mount.
        for fault in (unwritable, full) if os.geteuid() == 0 else (unwritable,):
            begun = RequiredRequest(app, control, "always").repin()
            proceed = begun.hold("sent:charge")

            with fault(Path(directory)):
                with pytest.raises(pymysql.DatabaseError, match="Errcode"):
                    query(database, "SELECT create_time FROM information_schema.partitions")
                begun.assert_paid_once(database, proceed())
                RequiredRequest(app, control, "always").repin().finish()

                # The pin of a server with the same dump differs only in its last part.
                foreign = RequiredRequest(app, control, "always")
                foreign.pin = f"{begun.pin.rpartition('-')[0]}-{'0' * 16}"
                assert foreign.send() == begun.marked("wrong-database")
                assert foreign.calls == []


@pytest.mark.parametrize("variant", ["threads-sqlalchemy-postgresql", "typescript", "go", "java"])
def test_a_system_identifier_can_be_negative(
    variant: str, databases: Servers, control: Control
) -> None:
    database = create_database(databases, variant)
    query(database, f"{AURORA}; {NEGATIVE_SYSTEM}")
    with closing(Application(variant, database, control)) as app:
        app.database = database
        for refusal in (None, WAL_LEVEL):
            refuse_timeline(database, refusal)
            request = RequiredRequest(app, control, "always").repin()
            assert "--" in request.pin
            request.finish()
