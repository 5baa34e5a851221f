// The threads of the C++ standard library: futures, exceptions, latches and stop tokens.
#include <atomic>
#include <condition_variable>
#include <future>
#include <iostream>
#include <latch>
#include <thread>
#include <vector>

int main() {
    constexpr int count = 100;
    std::latch started(count);
    std::vector<std::future<void>> futures;
    for (int i = 0; i < count; i++)
        futures.push_back(std::async(std::launch::async, [&started, i] {
            started.arrive_and_wait();
            throw i;
        }));
    int thrown = 0;
    for (auto &future : futures) try { future.get(); } catch (int i) { thrown += i; }

    std::atomic<int> kept = 0, stopped = 0;
    {
        std::vector<std::jthread> threads;
        for (int i = 0; i < count; i++)
            threads.emplace_back([&, i](std::stop_token stop) {
                thread_local int own = i;
                std::mutex mutex;
                std::unique_lock lock(mutex);
                std::condition_variable_any().wait(lock, stop, [] { return false; });
                kept += own;
                stopped += stop.stop_requested();
            });
    }
    std::cout << thrown << ' ' << kept << ' ' << stopped << '\n';
}
