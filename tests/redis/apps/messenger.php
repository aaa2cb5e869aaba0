<?php
// The Symfony Messenger application of applications.py, which describes its input and output.

require "Symfony/Component/Messenger/autoload.php";
require "Symfony/Component/EventDispatcher/autoload.php";

use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\Messenger\Bridge\Redis\Transport\{Connection, RedisTransport};
use Symfony\Component\Messenger\EventListener\StopWorkerOnMessageLimitListener;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Stamp\DelayStamp;
use Symfony\Component\Messenger\{Envelope, MessageBus, Worker};

if (in_array("--check", $argv)) {
    exit(extension_loaded("redis") ? 0 : 1);
}

const FAILING = -1;

final class Job
{
    public function __construct(public int $number)
    {
    }
}

function transport(array $options = []): RedisTransport
{
    // Symfony 5.4 takes a user name only as an option.
    $url = parse_url(getenv("REDIS_URL"));
    $options["auth"] = [rawurldecode($url["user"]), rawurldecode($url["pass"])];
    return new RedisTransport(Connection::fromDsn("redis://$url[host]:$url[port]/messages", $options));
}

function send(RedisTransport $transport, array $numbers, array $stamps = []): void
{
    foreach ($numbers as $number) {
        $transport->send(new Envelope(new Job($number), $stamps));
    }
}

/** Runs a worker, which must get exactly these jobs. */
function consume(RedisTransport $transport, array $expected): void
{
    $handled = [];
    $handler = function (Job $job) use (&$handled) {
        $handled[] = $job->number;
        if ($job->number === FAILING) {
            throw new RuntimeException("failed");
        }
    };
    $bus = new MessageBus([new HandleMessageMiddleware(new HandlersLocator([Job::class => [$handler]]))]);
    $events = new EventDispatcher();
    $events->addSubscriber(new StopWorkerOnMessageLimitListener(count($expected)));
    (new Worker(["redis" => $transport], $bus, $events))->run();
    sort($handled);
    if ($handled !== $expected) {
        throw new RuntimeException("handled " . json_encode($handled));
    }
    echo json_encode($handled), "\n";
}

[$sender, $receiver] = [transport(), transport()];
send($sender, range(FAILING, 40));
consume($receiver, range(FAILING, 19));
// This consumer never acknowledges job 20.
transport(["consumer" => "crashed"])->get();
send($sender, [41], [new DelayStamp(300)]);
echo json_encode("fault"), "\n";
send($sender, range(42, 200));
fgets(STDIN);
consume($receiver, range(21, 200));
// By default, a job is claimed after an hour.
consume(transport(["consumer" => "rescuer", "redeliver_timeout" => 0]), [20]);
echo json_encode(count(transport()->get())), "\n";
