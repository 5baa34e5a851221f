# cmake -S . -B build -DCMAKE_PREFIX_PATH=PREFIX && cmake --build build
cmake_minimum_required(VERSION 3.16)
project(squall_examples C CXX)

find_package(Squall 0.1 REQUIRED)

add_executable(echo echo.c)
target_link_libraries(echo PRIVATE Squall::squall)

add_executable(events events.cpp)
target_compile_features(events PRIVATE cxx_std_17)
target_link_libraries(events PRIVATE Squall::squall)
