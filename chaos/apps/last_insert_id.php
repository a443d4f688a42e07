<?php
// PDO without TLS, in autocommit mode. Each worker inserts a row and checks lastInsertId(). See README.md.
// On MySQL and MariaDB, it also selects a tenant's database for each request.
declare(strict_types=1);

function report(int $worker, int $row, string $event): void
{
    printf("%d %d %d %s\n", $worker, $row, microtime(true) * 1000, str_replace("\n", ' ', $event));
}

function insert(PDO $connection, int $row, bool $postgres): void
{
    $table = $postgres ? 'regent_apps' : 'app.regent_apps';
    $postgres || $connection->exec('USE t' . $row % 2);
    $connection->prepare("INSERT INTO $table (id) VALUES (?)")->execute([$row]);
    $check = "SELECT id FROM $table WHERE n = {$connection->lastInsertId()}";
    if ($connection->query($check . ($postgres ? '' : ' AND id % 2 = (SELECT tenant FROM items)'))->fetchColumn() !== $row) {
        throw new RuntimeException('wrong row');
    }
}

$postgres = getenv('DB_ENGINE') === 'postgres';
$source = sprintf($postgres ? 'pgsql:%s;sslmode=disable' : 'mysql:%s', vsprintf('host=%s;port=%s;dbname=%s', array_map('getenv', ['DB_HOST', 'DB_PORT', 'DB_NAME'])));
$connections = [];
for ($row = (int) getenv('FIRST_ID'); ; $row++) {
    $worker = $row % (int) getenv('WORKERS');
    report($worker, $row, 'started');
    try {
        insert($connections[$worker] ??= new PDO($source, getenv('DB_USER'), getenv('DB_PASSWORD')), $row, $postgres);
        report($worker, $row, 'committed');
    } catch (RuntimeException $error) {
        report($worker, $row, "failed {$error->getMessage()}");
        unset($connections[$worker]);
    }
    usleep(5000);
}
