"""What the hosts answer for real drivers, HTTP clients and servers, and what the core makes of it.

The probes are in `host_probes.py`, sdk/typescript/test/host-probes.ts, `go/hosts_test.go` and
`java/HostProbes.java`.
"""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import foreign_skips
import pytest
from databases import Servers, query
from harness import APP, TIMEOUT
from host_probes import INSERT, PROBES
from journal_harness import HEADER, create_database
from test_python_checkout import shop  # noqa: F401 (the probe for Django uses this fixture)

# A library whose private part has "changed" runs with that part removed.
# urllib3 derives the error for a refused connection from a timeout, so requests cannot tell.
TABLE = """
python      owns       flask            handler          yes
python      owns       flask            shared-thread    unknown
python      owns       starlette        handler          yes
python      owns       starlette        shared-thread    unknown
python      owns       script           main-thread      no
typescript  owns       script           main             no
typescript  owns       express          handler          yes
typescript  owns       express          shared-queue     unknown
go          owns       net/http         handler          yes
go          owns       net/http         goroutine        unknown
go          owns       net/http         lost-context     no
go          owns       gin              handler          yes
go          owns       onceecho         handler          yes
java        owns       spring           handler          yes
java        owns       spring           transaction      no
java        owns       jdbc             handler          unknown

python      wrote      psycopg          read             no
python      wrote      psycopg          write            yes
python      wrote      psycopg          pipeline         unknown
python      wrote      psycopg          uncounted        unknown
python      wrote      pymysql          read             no
python      wrote      pymysql          write            yes
python      wrote      pymysql          stream           unknown
python      wrote      pymysql          changed          unknown
python      wrote      pymysql-mariadb  read             no
python      wrote      pymysql-mariadb  write            yes
python      wrote      asyncpg          read             no
python      wrote      asyncpg          write            yes
python      wrote      sqlalchemy       read             no
python      wrote      sqlalchemy       write            yes
python      wrote      django           read             no
python      wrote      django           write            yes
typescript  wrote      pg               read             no
typescript  wrote      pg               write            yes
typescript  wrote      postgres         read             no
typescript  wrote      postgres         write            yes
typescript  wrote      mysql2           read             no
typescript  wrote      mysql2           write            yes
typescript  wrote      drizzle          read             no
typescript  wrote      drizzle          write            yes
typescript  wrote      knex             read             no
typescript  wrote      knex             write            yes
typescript  wrote      knex             changed          unknown
typescript  wrote      prisma           read             no
typescript  wrote      prisma           write            yes
typescript  wrote      prisma           changed          unknown
typescript  wrote      typeorm          read             no
typescript  wrote      typeorm          write            yes
typescript  wrote      typeorm          changed          unknown
go          wrote      pq               read             no
go          wrote      pq               write            yes
go          wrote      pq               uncounted        unknown
go          wrote      mysql            read             no
go          wrote      mysql            write            yes
go          wrote      mysql-mariadb    read             no
go          wrote      mysql-mariadb    write            yes
go          wrote      pgx              read             no
go          wrote      pgx              write            yes
go          wrote      gorm             read             no
go          wrote      gorm             write            yes
go          wrote      gorm-mysql       read             no
go          wrote      gorm-mysql       write            yes
java        wrote      jdbc             read             no
java        wrote      jdbc             write            yes
java        wrote      jdbc             uncounted        unknown
java        wrote      jdbc-mariadb     read             no
java        wrote      jdbc-mariadb     write            yes
java        wrote      spring           read             no
java        wrote      spring           write            yes
java        wrote      spring-mysql     read             no
java        wrote      spring-mysql     write            yes
java        wrote      hibernate        read             no
java        wrote      hibernate        write            yes

python      timed_out  httpx            silent           yes
python      timed_out  httpx            refused          no
python      timed_out  requests         silent           yes
python      timed_out  requests         refused          unknown
python      timed_out  urllib           silent           yes
python      timed_out  urllib           refused          no
python      timed_out  stripe           silent           yes
python      timed_out  grpc             silent           yes
python      timed_out  grpc             refused          no
python      timed_out  grpc-aio         silent           yes
python      timed_out  other            class-name       unknown
typescript  timed_out  fetch            silent           yes
typescript  timed_out  fetch            reset            no
typescript  timed_out  axios            silent           yes
typescript  timed_out  axios            reset            no
typescript  timed_out  ky               silent           yes
typescript  timed_out  stripe           silent           yes
typescript  timed_out  grpc             silent           yes
typescript  timed_out  grpc             reset            no
typescript  timed_out  other            class-name       unknown
go          timed_out  net/http         silent           yes
go          timed_out  net/http         reset            no
go          timed_out  stripe           silent           yes
go          timed_out  stripe           reset            no
go          timed_out  other            class-name       unknown
java        timed_out  httpclient       silent           yes
java        timed_out  httpclient       refused          no
java        timed_out  urlconnection    silent           yes
java        timed_out  urlconnection    refused          no
java        timed_out  restclient       silent           yes
java        timed_out  restclient       refused          no
java        timed_out  stripe           silent           yes
java        timed_out  stripe           refused          no
java        timed_out  other            class-name       unknown

python      failed     wsgi             response         no
python      failed     wsgi             error-page       yes
typescript  failed     express          response         no
typescript  failed     express          destroyed        unknown
go          failed     net/http         response         no
go          failed     net/http         panic            yes
go          failed     gin              response         no
go          failed     gin              error            yes
go          failed     gin              panic            yes
go          failed     gin              hidden-engine    unknown
go          failed     oncegin          response         no
go          failed     oncegin          error            yes
go          failed     oncegin          panic            yes
go          failed     echo             response         no
go          failed     onceecho         response         no
go          failed     onceecho         error            yes
go          failed     onceecho         panic            yes
java        failed     tomcat           exception        yes
java        failed     tomcat           denial           unknown
java        failed     spring-security  exception        yes
java        failed     spring-security  denial           no
"""

# What the application sees after each answer.
OUTCOMES = {
    "owns": {"yes": "recorded", "no": "unrecorded", "unknown": "refused"},
    "wrote": {"yes": "blocked", "no": "replayed", "unknown": "blocked"},
    "timed_out": {"yes": "open", "no": "final", "unknown": "open"},
    "failed": {"yes": "incomplete", "no": "complete", "unknown": "incomplete"},
}

# Where a core decides otherwise.
OWN_OUTCOMES = {
    # Go says no only inside a step, whose work has dropped its context.
    ("go", "owns", "no"): "refused",
    # Java asks whether the thread's session is free, which plain JDBC cannot tell.
    ("java", "owns", "no"): "refused",
    ("java", "owns", "unknown"): "recorded",
}


class Row(NamedTuple):
    language: str
    question: str
    library: str
    situation: str
    answer: str

    def expected(self) -> list[object]:
        """The answer, its outcome, and whether the log names an unsupported version."""
        usual = OUTCOMES[self.question][self.answer]
        outcome = OWN_OUTCOMES.get((self.language, self.question, self.answer), usual)
        return [self.answer, outcome, self.situation == "changed"]

    def database(self) -> str:
        suffix = self.library.rpartition("-")[2]
        return suffix if suffix in ("mysql", "mariadb") else "postgresql"


def rows(language: str) -> list[Row]:
    return [Row(*line.split()) for line in TABLE.splitlines() if line.startswith(language)]


@pytest.mark.filterwarnings("ignore:Previous unbuffered result")
@pytest.mark.parametrize("row", rows("python"), ids="-".join)
def test_answer(row: Row, request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture) -> None:
    answer, outcome = PROBES[row.question](request, row.library, row.situation)
    assert [answer, outcome, "this version of" in caplog.text] == row.expected()


ENGINE_ONLY = """
import sys
import sqlalchemy
from oncegate.journal import Journal, current_attempt

url, header, insert = sys.argv[1:]
assert "sqlalchemy.orm" not in sys.modules
journal = Journal(sqlalchemy.create_engine(url.replace(":", "+psycopg:", 1)))

def checkout(db):
    current_attempt().call("charge", lambda _: db.exec_driver_sql(insert).rowcount, payload=1)
    raise ZeroDivisionError

for _ in range(2):
    try:
        journal.begin(header).transaction("checkout", checkout, with_calls=True)
    except Exception as error:
        print(type(error).__name__)
"""


def test_write_of_a_call_is_seen_without_the_orm_of_sqlalchemy(url: str) -> None:
    command = [sys.executable, "-c", ENGINE_ONLY, url, HEADER, INSERT]
    errors = subprocess.check_output(command, text=True, timeout=TIMEOUT).split()
    assert errors == ["ZeroDivisionError", "BlockedError"]


def test_typescript_answers(databases: Servers) -> None:
    urls = [databases.create("postgresql"), databases.create("mysql")]
    for url in urls:
        query(url, "CREATE TABLE payments (id text, run text)")

    table = rows("typescript")
    command = ["node", "host-probes.js", json.dumps([row[1:4] for row in table]), *urls]
    found = json.loads(subprocess.check_output(command, cwd=APP, timeout=TIMEOUT))
    assert dict(zip(table, found, strict=True)) == {row: row.expected() for row in table}


def assert_answers(command: list[str], table: list[Row], databases: Servers, cwd: Path) -> None:
    """One process probes all the rows. It answers in a file, because libraries print their logs."""
    kinds = {row.database() for row in table}
    urls = {kind: create_database(databases, f"{table[0].language}--{kind}") for kind in kinds}
    probes = [
        {
            "question": row.question,
            "library": row.library,
            "situation": row.situation,
            "database": urls[row.database()],
        }
        for row in table
    ]

    env = os.environ | {"HOST_PROBES": json.dumps(probes)}
    foreign_skips.run(command, cwd=cwd, env=env, timeout=TIMEOUT)
    found = json.loads((cwd / "answers.json").read_text())
    assert dict(zip(table, found, strict=True)) == {row: row.expected() for row in table}


def test_go_answers(databases: Servers, tmp_path: Path) -> None:
    command = [f"{os.environ['GO_DRIVER']}.test", "-test.v", "-test.run=HostProbes"]
    assert_answers(command, rows("go"), databases, tmp_path)


def test_java_answers_without_spring(databases: Servers, tmp_path: Path) -> None:
    *options, _main_class = shlex.split(Path(os.environ["JAVA_DRIVER"]).read_text())
    table = [row for row in rows("java") if row.library.startswith("jdbc")]
    assert_answers(["java", *options, "HostProbes"], table, databases, tmp_path)


def test_java_answers_with_spring(databases: Servers, tmp_path: Path) -> None:
    # Without a configuration, Logback would print every debug message.
    quiet = "-Dslf4j.provider=org.slf4j.helpers.NOP_FallbackServiceProvider"
    command = ["java", quiet, f"@{os.environ['JAVA_DRIVER']}-boot3", "HostProbes"]
    table = [row for row in rows("java") if not row.library.startswith("jdbc")]
    assert_answers(command, table, databases, tmp_path)
