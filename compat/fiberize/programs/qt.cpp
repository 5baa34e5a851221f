// Qt Core's semaphores use FUTEX_WAKE_OP, and QProcess starts its child with the clone system call.
#include <QtCore>
#include <atomic>
#include <cstdio>

int main(int count, char **words) {
    QCoreApplication application(count, words);
    QSemaphore filled, emptied(4);
    std::atomic<int> taken{0}, children{0}, timers{0}, tasks{0};
    QList<QThread *> threads;
    for (int index = 0; index < 4; index++) {
        threads << QThread::create([&] {
            for (int round = 0; round < 500; round++) emptied.acquire(2), filled.release(2);
        });
        threads << QThread::create([&] {
            for (int round = 0; round < 1000; round++) filled.acquire(), taken++, emptied.release();
        });
        threads << QThread::create([&] {
            QProcess child;
            child.start("tr", {"a-z", "A-Z"});
            child.write("child");
            child.closeWriteChannel();
            children += child.waitForFinished(-1) && child.readAll() == "CHILD";
        });
        threads << QThread::create([&] {
            QEventLoop loop;
            QTimer::singleShot(20, &loop, [&] { timers++, loop.quit(); });
            loop.exec();
        });
    }
    for (QThread *thread : threads) thread->start();
    for (int task = 0; task < 100; task++) QThreadPool::globalInstance()->start([&] { tasks++; });
    QThreadPool::globalInstance()->waitForDone();
    for (QThread *thread : threads) thread->wait();
    std::printf("%d %d %d %d\n", taken.load(), children.load(), timers.load(), tasks.load());
}
